"""Follows the tutorial as a reader would, with real processes and a real kill, and compares the output with
the page.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.docs.pages import ROOT, blocks_of
from tests.support import warm
from tests.support.waiting import until

SECONDS = 60
PAGE = ROOT / "docs" / "tutorial.md"
FOLDER = "/home/you/shop"
"""The working directory that the page shows."""
WHILE_HELD = "while second == 3 and os.path.exists('hold'): time.sleep(0.05)"
"""Replaces the task's sleep, so that the job runs for as long as the test inspects it, however slow the machine is."""

_VARIES = (
    (re.compile(r"\b[0-9a-f]{8}-[0-9a-f-]{27}\b"), "ID"),
    (re.compile(r"\b[0-9a-f]{32}\b"), "SESSION"),
    (re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [+-]\d{4}"), "MOMENT"),
    (re.compile(r"\d\d:\d\d:\d\d\.\d{3}"), "CLOCK"),
    (re.compile(r"\b(pid|process) \d+"), r"\1 PID"),
    (re.compile(r"\b(\d+h)?(\d+m)?\d+(\.\d+)?(us|ms|s)\b(?= ago|\)|:| +in | +\d+ %| job=|$)"), "SPAN"),
    (re.compile(r"in (\d+m)?\d+s"), "in SPAN"),
    (re.compile(r"\d+ % rendering"), "N % rendering"),
    (re.compile(r" +"), " "),
)


def shape(lines: str) -> list[str]:
    """Return the lines without the parts that differ from run to run."""
    found = lines.strip().splitlines()
    for pattern, instead in _VARIES:
        found = [pattern.sub(instead, line) for line in found]
    return found


def shown() -> dict[str, list[list[str]]]:
    """Return the output that the page shows below each command, in order. `^C` means Ctrl-C."""
    found: dict[str, list[list[str]]] = {}
    for block in blocks_of(PAGE):
        if block.language != "console":
            continue
        below: list[str] = []
        for line in block.text.splitlines():
            if line.startswith(("$ ", "^C")):
                found.setdefault(line.removeprefix("$ "), []).append(below := [])
            else:
                below.append(line)
    return {command: [shape("\n".join(lines)) for lines in times] for command, times in found.items()}


def relet(folder: Path, *words: str, talk: bool = True) -> str:
    """Run a command that must succeed, and return its terminal output. With `talk=False`, return only stdout."""
    done = warm.run(
        [sys.executable, "-m", "relet", *words],
        cwd=folder,
        env=_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT if talk else subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr or done.stdout
    return done.stdout.replace(os.fspath(folder), FOLDER)


@contextmanager
def worker(folder: Path, name: str) -> Iterator[subprocess.Popen[str]]:
    """A worker that lives as long as the block, unless it is killed."""
    command = [sys.executable, "-m", "relet", "worker", "--worker", name]
    with warm.Popen(command, cwd=folder, env=_environment(), stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def worker_output(process: subprocess.Popen[str], folder: Path) -> tuple[list[str], list[str]]:
    """Return the lines of a worker that has ended: those about itself, and those about its jobs.

    Different threads write the two kinds, so their order among each other varies.
    """
    assert process.stderr is not None
    lines = shape(process.stderr.read().replace(os.fspath(folder), FOLDER))
    return [line for line in lines if "job=ID" not in line], [line for line in lines if "job=ID" in line]


def _environment() -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("RELET_", "WORKER_", "COLUMNS"))}
    return {**kept, "PYTHONUNBUFFERED": "1"}


def leases(folder: Path, worker_name: str) -> list[dict[str, Any]]:
    held = json.loads(relet(folder, "leases", "--json", talk=False))["leases"]
    return [lease for lease in held if lease["worker"] == worker_name and lease["percent"]]


@pytest.mark.slow
def test_output_shown_in_the_tutorial_matches_what_the_commands_really_print(tmp_path: Path) -> None:
    page = shown()
    first_run, second_run = (shape(block.text) for block in blocks_of(PAGE) if block.language == "text")
    assert [shape(relet(tmp_path, "init"))] == page["relet init"]
    tasks = next(block.text for block in blocks_of(PAGE) if block.file == "tasks.py")
    (tmp_path / "tasks.py").write_text("import os\n" + tasks.replace("time.sleep(1)", WHILE_HELD), "utf-8")

    with worker(tmp_path, "first") as first:
        until((tmp_path / "relet.db").exists, SECONDS)
        until(lambda: json.loads(relet(tmp_path, "workers", "ls", "--json", talk=False))["workers"], SECONDS)
        waited = relet(tmp_path, "enqueue", "send_invoice", "order_id=7", "--wait")
        assert [shape(waited)] == page["relet enqueue send_invoice order_id=7 --wait"]
        (tmp_path / "hold").touch()
        printed = relet(tmp_path, "enqueue", "send_invoice", "order_id=9")
        assert [shape(printed)] == page["relet enqueue send_invoice order_id=9"]
        job_id = printed.splitlines()[1]
        until(lambda: leases(tmp_path, "first"), SECONDS)
        held = [shape(relet(tmp_path, "leases"))]
        first.send_signal(signal.SIGKILL)
        first.wait(SECONDS)
        held.append(shape(relet(tmp_path, "leases")))  # No worker is running that could reclaim the job.
        assert worker_output(first, tmp_path) == (page["relet worker --worker first"][0], [*first_run, first_run[0]])

    with worker(tmp_path, "second") as second:
        (lease,) = until(lambda: leases(tmp_path, "second"), SECONDS)
        assert lease["claim"] == 2
        assert f"its process {first.pid} is gone" in relet(tmp_path, "jobs", "show", job_id), "the lease did not expire"
        held.append(shape(relet(tmp_path, "leases")))
        (tmp_path / "hold").unlink()
        until(lambda: '"succeeded"' in relet(tmp_path, "jobs", "show", job_id, "--json", talk=False), SECONDS)
        second.send_signal(signal.SIGINT)
        assert second.wait(SECONDS) == 0
        assert worker_output(second, tmp_path) == (
            [*page["relet worker --worker second"][0], *page["^C"][0]],
            second_run,
        )

    assert held == page["relet leases"]
    (show,) = (command for command in page if command.startswith("relet jobs show"))
    assert [shape(relet(tmp_path, "jobs", "show", job_id))] == page[show]
