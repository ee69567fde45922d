"""Every link within the documentation, and every mention of a page elsewhere, has a target."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from docs.generators.markdown import anchors
from docs.generators.subjects import page_with
from tests.docs.pages import ROOT, pages

_LINK = re.compile(r"\]\((?P<target>[^)\s]+)\)")
_PAGE_PATH = re.compile(r"(?<![\w/])docs/[\w/-]+\.md(?:#[\w-]+)?|docs/decisions|\b[Dd]ecision \d+")

OTHER_PAGES = sorted([*ROOT.glob("src/**/DESIGN.md"), *ROOT.glob("clients/*/README.md")])
PRINTED_BY_RELEASES = ["docs/how-to/missing-tables.md", "docs/how-to/enqueue-by-sql.md"]
"""The guides that installed versions name, in an error and in the SQL of a migration. They must keep their paths."""
CITE_OTHER_PROJECTS = {"benchmarks/peers/guarantees.py", "benchmarks/peers/README.md"}


def leads_somewhere(link: str, source: Path) -> bool:
    """Return whether a link on the page `source` has a target, which may be a heading of a generated page."""
    file, _, anchor = link.partition("#")
    target = (source.parent / file).resolve() if file else source
    if not target.exists():
        return False
    return not anchor or anchor in anchors(target.read_text("utf-8")) or page_with(target, anchor) != target


def links(page: Path) -> list[str]:
    """Return the links of a page that point into the project."""
    text = re.sub(r"```.*?```", "", page.read_text("utf-8"), flags=re.DOTALL)
    return [found for found in _LINK.findall(text) if not found.startswith(("http://", "https://", "mailto:"))]


@pytest.mark.slow
@pytest.mark.parametrize("page", pages() + OTHER_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_all_links_on_each_documentation_page_resolve(page: Path) -> None:
    assert [link for link in links(page) if not leads_somewhere(link, page)] == []


@pytest.mark.slow
def test_every_page_that_a_file_of_the_project_mentions_exists() -> None:
    folders = ("src", "tests", "docs", "examples", "deploy", "clients", "benchmarks")
    files = [*ROOT.iterdir(), *ROOT.glob(".ci/*"), *(file for folder in folders for file in (ROOT / folder).rglob("*"))]
    mentions = [
        (file.relative_to(ROOT).as_posix(), mention)
        for file in files
        if file.is_file()
        and file != Path(__file__)
        and {"__pycache__", "node_modules", "target"}.isdisjoint(file.parts)
        for mention in _PAGE_PATH.findall(file.read_text("utf-8", errors="replace"))
    ]

    assert ("src/relet/store/db/tables.py", "docs/how-to/missing-tables.md") in mentions
    assert [
        (name, mention)
        for name, mention in mentions
        if name not in CITE_OTHER_PROJECTS and not leads_somewhere(mention, ROOT / "README.md")
    ] == []


@pytest.mark.parametrize("path", PRINTED_BY_RELEASES)
def test_page_that_a_released_version_names_still_exists(path: str) -> None:
    assert (ROOT / path).exists()


def test_every_page_can_be_reached_from_the_readme() -> None:
    seen: set[Path] = set()
    to_see = [ROOT / "README.md"]
    while to_see:
        page = to_see.pop()
        if page in seen or page.suffix != ".md":
            continue
        seen.add(page)
        to_see += [(page.parent / link.partition("#")[0]).resolve() for link in links(page) if link[0] != "#"]
    assert {page for page in pages() if page.is_relative_to(ROOT / "docs")} <= seen


@pytest.mark.slow
@pytest.mark.parametrize("page", pages(), ids=lambda page: str(page.relative_to(ROOT)))
def test_test_files_named_in_docs_exist(page: Path) -> None:
    named = re.findall(r"`(tests/[\w./]+)`", page.read_text("utf-8"))
    assert not [name for name in named if not (ROOT / name).exists()]
