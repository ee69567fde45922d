"""Without the GIL, `tuple(shared)` fails if another thread changes the collection, whereas `shared.copy()` is atomic."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "src" / "relet"
MUTABLE = re.compile(r"self\.(\w+): (?:dict|defaultdict|OrderedDict|Counter|set|deque)\[")
VIEW = re.compile(r"\.(keys|values|items)\(\)$")
ONE_THREAD = (
    "supervise/",
    "work/claiming/",
    "work/flows/methods.py",
    "work/flows/check.py",
)
"""The code whose collections only one thread uses."""


def unsafe_snapshots(source: str, public: set[str]) -> Iterator[str]:
    """Yield each argument of `tuple` that is a mutable attribute, a view of one, or a local name for one."""
    mutable = public | set(MUTABLE.findall(source))
    aliases = dict(re.findall(r"^ +(\w+) = self\.[\w.]*?(\w+)$", source, re.MULTILINE))
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "tuple" and node.args:
            argument = ast.unparse(node.args[0])
            owner, _, name = VIEW.sub("", argument).rpartition(".")
            if (name if owner else aliases.get(name)) in mutable:
                yield argument


def test_shared_collections_are_copied_before_they_are_read() -> None:
    sources = {path.relative_to(PACKAGE).as_posix(): path.read_text("utf-8") for path in PACKAGE.rglob("*.py")}
    of_worker = (name for path, text in sources.items() if path.startswith("work/") for name in MUTABLE.findall(text))
    public = {name for name in of_worker if not name.startswith("_")}
    found = {
        f"{path}: {argument}"
        for path, text in sources.items()
        if "tuple(" in text and not path.startswith(ONE_THREAD)
        for argument in unsafe_snapshots(text, public if path.startswith("work/") else set())
    }
    assert not found, "use `.copy()`, as CONTRIBUTING.md explains"


@pytest.mark.parametrize(
    ("statement", "is_safe"),
    [
        ("tuple(self.runs)", False),
        ("tuple(runner.runs.values())", False),
        ("tuple(alias)", False),
        ("tuple(self.runs.copy())", True),
        ("tuple(self.queues)", True),
    ],
)
def test_check_recognizes_unsafe_snapshots(statement: str, is_safe: bool) -> None:
    source = f"def method(self):\n    alias = self.runner.runs\n    {statement}"
    assert any(unsafe_snapshots(source, {"runs"})) is not is_safe
