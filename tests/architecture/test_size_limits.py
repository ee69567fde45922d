"""Checks the size of files and functions, markers of unfinished work, and that each package has a DESIGN.md."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow  # `make check` runs them.

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src"
PACKAGE = SOURCE / "relet"
PACKAGES = (
    "introspection",
    "formats",
    "codec",
    "job",
    "rules",
    "logs",
    "store",
    "context",
    "app",
    "work",
    "maintain",
    "supervise",
    "app/wasm",
    "operations",
    "operations/doctor",
    "operations/problems",
    "web/remote",
    "testing",
    "web",
    "cli",
    "contrib",
)

FILE_LINES = 900
FUNCTION_LINES = 60

UNFINISHED = re.compile(r"\b(TODO|FIXME|NotImplementedError)\b")
EXCUSE = re.compile(r"#\s*(?:type: ignore|pyright: ignore|noqa)(?P<rest>.*)")
RULES = re.compile(r"^(\[[\w, -]+\]|:\s*[A-Z]+\d+(,\s*[A-Z]+\d+)*)")

Function = ast.FunctionDef | ast.AsyncFunctionDef


def _sources(*suffixes: str) -> list[Path]:
    return sorted(path for path in SOURCE.rglob("*") if path.suffix in suffixes)


def _location(path: Path, line: int | None = None) -> str:
    shown = str(path.relative_to(ROOT))
    return shown if line is None else f"{shown}:{line}"


@cache
def _functions() -> list[tuple[Path, Function]]:
    found: list[tuple[Path, Function]] = []
    for path in _sources(".py"):
        blocks: list[ast.AST] = [ast.parse(path.read_text())]
        for node in blocks:
            blocks += [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)]
            if isinstance(node, Function):
                found.append((path, node))
    return found


def _length(function: Function) -> int:
    assert function.end_lineno is not None
    return function.end_lineno - function.lineno + 1


def _length_of_code(function: Function) -> int:
    """Return the number of lines of a function, without its docstring."""
    first = function.body[0]
    has_docstring = ast.get_docstring(function, clean=False) is not None
    docstring = first.end_lineno - first.lineno + 1 if has_docstring and first.end_lineno else 0
    return _length(function) - docstring


def test_size_limit_checks_actually_find_files_and_functions_to_measure() -> None:
    assert len(_sources(".py")) > 3
    assert len(_functions()) > 10


def test_no_file_is_longer_than_900_lines() -> None:
    """The two `schema.sql` are exempt, because their purpose is to show a whole schema in one file."""
    paths = (path for path in _sources(".py", ".sql") if path.name != "schema.sql")
    lengths = {_location(path): len(path.read_text().splitlines()) for path in paths}
    assert {location: length for location, length in lengths.items() if length > FILE_LINES} == {}


def test_no_function_has_more_than_60_lines_of_code() -> None:
    lengths = {_location(path, each.lineno) + f" {each.name}": _length_of_code(each) for path, each in _functions()}
    assert {location: length for location, length in lengths.items() if length > FUNCTION_LINES} == {}


def test_source_has_no_todo_markers() -> None:
    found = [
        _location(path, number)
        for path in _sources(".py", ".sql")
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if UNFINISHED.search(line)
    ]
    assert found == []


def _lacks_reason(line: str) -> bool:
    excuse = EXCUSE.search(line)
    return bool(excuse) and not re.search(r"[A-Za-z]{3}", RULES.sub("", excuse["rest"]))


def test_every_noqa_or_type_ignore_comment_gives_a_reason() -> None:
    found = [
        _location(path, number)
        for path in _sources(".py")
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if _lacks_reason(line)
    ]
    assert found == []


def test_noqa_or_type_ignore_comment_without_a_reason_is_detected() -> None:
    assert _lacks_reason("x = 1  # noqa: BLE001")
    assert _lacks_reason("x = 1  # type: ignore[arg-type]")
    assert _lacks_reason("x = 1  # pyright: ignore[reportFoo, reportBar]")
    assert not _lacks_reason("x = 1  # noqa: BLE001, S301 - a job may raise anything")
    assert not _lacks_reason("x = 1  # pyright: ignore[reportFoo]  # apsw has no stub for this")
    assert not _lacks_reason("x = 1")


def test_every_package_has_a_design_document() -> None:
    packages = [package for package in PACKAGES if list((PACKAGE / package).glob("*.py"))]
    assert packages
    assert [package for package in packages if not (PACKAGE / package / "DESIGN.md").is_file()] == []
