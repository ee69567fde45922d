"""Pyright and mypy in strict mode accept correct user code, and find every planted type error."""

import ast
import builtins
import json
import os
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parent.parent
GOOD, BAD = HERE / "good.py", HERE / "bad.py"

Found = dict[Path, set[int]]
"""The lines of each file on which there is an error."""


def pyright() -> Found:
    """Return the errors that pyright finds. The project's configuration makes it strict."""
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable, str(GOOD), str(BAD)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    told = json.loads(done.stdout)
    assert told["summary"]["filesAnalyzed"] >= 2
    found: Found = defaultdict(set)
    for one in told["generalDiagnostics"]:
        if one["severity"] == "error":
            found[Path(one["file"])].add(one["range"]["start"]["line"] + 1)
    return found


def mypy() -> Found:
    """Return the errors that mypy finds."""
    command = [
        sys.executable, "-m", "mypy", "--strict", "--no-error-summary", "--show-column-numbers", "--no-color-output",
        "--explicit-package-bases", "--cache-dir", os.devnull, "--config-file", str(HERE / "mypy.ini"), str(GOOD), str(BAD),
    ]  # fmt: skip
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert done.returncode in (0, 1), done.stderr
    found: Found = defaultdict(set)
    for line in done.stdout.splitlines():
        if ": error:" in line:
            file, number, _ = line.split(":", 2)
            found[ROOT / file].add(int(number))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("checker", [pyright, mypy])
def test_type_checker_accepts_correct_code_and_reports_every_deliberate_error(checker: object) -> None:
    assert callable(checker)
    lines = BAD.read_text().splitlines()
    planted = {number for number, line in enumerate(lines, 1) if line.endswith("# wrong")}
    assert len(planted) >= 20
    assert checker() == {BAD: planted}


@pytest.mark.slow
def test_no_annotation_names_a_builtin_that_an_earlier_method_hides() -> None:
    """Mypy would take the method for the type, and report that only in the user's program."""
    for path in (ROOT / "src/relet").rglob("*.py"):
        for cls in (node for node in ast.parse(path.read_text("utf-8")).body if isinstance(node, ast.ClassDef)):
            hidden: set[str] = set()
            for method in (node for node in cls.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)):
                signature = [*ast.walk(method.args), *ast.walk(method.returns or method.args)]
                names = {node.id for node in signature if isinstance(node, ast.Name)}
                assert not names & hidden, f"{path}:{method.lineno}"
                hidden |= {method.name} & vars(builtins).keys()
