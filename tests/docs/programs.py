"""Runs the programs of the documentation, each in a process and a directory of its own."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from tests.docs.pages import ROOT, Program
from tests.support import warm

SECONDS = 180
SOURCE = ROOT / "src"
"""The source of this checkout, which is used even if another version is installed."""
PLAY = Path(__file__).with_name("play.py")


def run(program: Program, directory: Path, pg_url: str | None = None) -> None:
    """Run a program. If it fails, the assertion shows its output."""
    for block in program.files:
        file = directory / block.file
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(block.text + "\n", "utf-8")
    if program.has("pytest"):
        (directory / "test_page.py").write_text(_as_file(program), "utf-8")
        plugins = ["-p", "no:cacheprovider", "-p", "no:schemathesis"]  # Importing schemathesis takes seconds.
        command, said = ["-m", "pytest", "-q", *plugins, "test_page.py"], ""
    else:
        command, said = ["-W", "error:::relet", str(PLAY)], _as_json(program, pg_url)
    done = warm.run(
        [sys.executable, *command],
        input=said,
        cwd=directory,
        env=_environment(directory, pg_url),
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    assert done.returncode == 0, f"{program.where}\n{done.stdout}\n{done.stderr}"
    assert "# relet: ok" not in done.stdout, f"{program.where}\n{done.stdout}"


def _as_json(program: Program, pg_url: str | None) -> str:
    blocks = [
        {"page": str(block.page), "line": block.line, "text": block.text, "marks": sorted(block.marks)}
        for block in program.blocks
    ]
    return json.dumps({"blocks": blocks, "names": {"pg_url": pg_url} if pg_url else {}})


def _as_file(program: Program) -> str:
    """Return one module in which each block has the same line numbers as on its page."""
    lines: list[str] = []
    for block in program.blocks:
        lines += [""] * (block.line - len(lines))
        lines += block.text.splitlines()
    return "\n".join(lines) + "\n"


def _environment(directory: Path, pg_url: str | None) -> dict[str, str]:
    """Return a reader's environment, which has no settings except the page's."""
    mine = {key: value for key, value in os.environ.items() if not key.startswith(("RELET_", "PYTEST_", "WORKER_"))}
    mine["PYTHONPATH"] = os.pathsep.join((str(directory), str(SOURCE)))
    return mine | ({"RELET_URL": pg_url} if pg_url else {})
