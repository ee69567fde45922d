"""The code in the documentation runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.pages import ROOT, Block, Program, blocks_of, pages, programs
from tests.docs.programs import run

LANGUAGES = {"python", "py", "console", "css", "text", "toml", "sql", "go", "json", "js", "ts", "sh", "yaml", ""}


def _named(needs_postgres: bool) -> list[object]:
    wanted = [program for program in programs() if program.has("postgres") is needs_postgres]
    return [pytest.param(program, id=program.where) for program in wanted]


@pytest.mark.slow
@pytest.mark.parametrize("program", _named(needs_postgres=False))
def test_code_examples_on_each_documentation_page_run_without_errors(program: Program, tmp_path: Path) -> None:
    run(program, tmp_path, None)


@pytest.mark.slow
@pytest.mark.parametrize("program", _named(needs_postgres=True))
def test_code_examples_on_each_documentation_page_run_without_errors_on_postgres(
    program: Program, tmp_path: Path, migrated_pg_url: str
) -> None:
    run(program, tmp_path, migrated_pg_url)


@pytest.mark.slow
@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_every_code_block_declares_its_language(page: Path) -> None:
    for block in blocks_of(page):
        assert block.language in LANGUAGES - {""}, f"{block.where}: {block.language!r}"


WRONG_FLOW = "import relet, time\n@relet.App().task\ndef order(flow: relet.Flow):\n    time.sleep(5)"


def test_example_with_a_mistake_in_a_flow_fails(tmp_path: Path) -> None:
    block = Block(ROOT / "README.md", 7, "python", WRONG_FLOW)
    with pytest.raises(AssertionError, match=r"README\.md:11: in \w+\.order"):
        run(Program(block.page, [block]), tmp_path)


@pytest.mark.parametrize(
    ("text", "marks"),
    [("assert 1 == 2", ""), ("await nothing()", ""), ("1 == 1", "raises=KeyError"), ("{}['a']", "raises=IndexError")],
)
def test_failing_code_example_is_reported_with_its_file_name_and_line_number(
    text: str, marks: str, tmp_path: Path
) -> None:
    block = Block(ROOT / "README.md", 7, "python", text, frozenset({marks} - {""}))
    with pytest.raises(AssertionError, match=r"README\.md:7"):
        run(Program(block.page, [block]), tmp_path)
