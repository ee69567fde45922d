"""Follows the tutorial as a reader would, with real processes and a real kill, and compares the output with the page."""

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
    (re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [+-]\d{4}"), "MOMENT"),
    (re.compile(r"\b(pid|process) \d+"), r"\1 PID"),
    (re.compile(r"\b(\d+h)?(\d+m)?\d+(\.\d+)?(us|ms|s)\b(?= ago|\)|:| +attempts|$)"), "SPAN"),
    (re.compile(r" +"), " "),
)


def shape(lines: str) -> list[str]:
    """Return the lines without the parts that differ from run to run."""
    found = lines.strip().splitlines()
    for pattern, instead in _VARIES:
        found = [pattern.sub(instead, line) for line in found]
    return found


def shown(page: Path) -> dict[str, list[str]]:
    """Return the commands of a page in order, each with the output that is shown below it."""
    sessions = "".join(f"\n{block.text}" for block in blocks_of(page) if block.language == "console")
    entries = [entry.partition("\n") for entry in sessions.split("\n$ ")[1:]]
    return {command.partition("  #")[0].strip(): shape(output) for command, _, output in entries}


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
def worker(folder: Path, *options: str) -> Iterator[subprocess.Popen[str]]:
    """A worker that lives as long as the block, unless it is killed."""
    command = [sys.executable, "-m", "relet", "worker", *options]
    with warm.Popen(command, cwd=folder, env=_environment(), stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def _environment() -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("RELET_", "WORKER_", "COLUMNS"))}
    return {**kept, "PYTHONUNBUFFERED": "1"}


def has_store(folder: Path) -> bool:
    """Return whether the worker has created the tables, which a command that only reads does not do."""
    command = [sys.executable, "-m", "relet", "workers", "ls"]
    return warm.run(command, cwd=folder, env=_environment(), capture_output=True, check=False).returncode == 0


def leases(folder: Path, worker_name: str) -> list[dict[str, Any]]:
    held = json.loads(relet(folder, "leases", "--json", talk=False))["leases"]
    return [lease for lease in held if lease["worker"] == worker_name and lease["percent"]]


def succeeded(folder: Path, task: str) -> int:
    listed = relet(folder, "jobs", "ls", "--task", task, "--state", "succeeded", "--json", talk=False)
    return len(json.loads(listed)["jobs"])


@pytest.mark.slow
def test_output_shown_in_the_tutorial_matches_what_the_commands_really_print(tmp_path: Path) -> None:
    page = shown(PAGE)

    def follow(start: str, job_id: str = "") -> str:
        """Run the page's command that starts like this, with the given id, and check any output that the page shows."""
        (command,) = (command for command in page if command.startswith(start))
        printed = relet(tmp_path, *re.sub(r"01a2\S+", job_id, command).split()[1:])
        if page[command]:
            assert shape(printed) == page[command]
        return printed

    follow("relet init")
    tasks = next(block.text for block in blocks_of(PAGE) if block.file == "tasks.py")
    tasks = "import os\n" + tasks.replace("time.sleep(1)", WHILE_HELD)
    (tmp_path / "tasks.py").write_text(tasks, "utf-8")

    with worker(tmp_path, "--worker", "first") as first:
        until(lambda: has_store(tmp_path), SECONDS)
        until(lambda: json.loads(relet(tmp_path, "workers", "ls", "--json", talk=False))["workers"], SECONDS)
        follow("relet enqueue send_invoice order_id=7")
        job_id = follow("relet enqueue convert").splitlines()[1]
        until(lambda: job_id in relet(tmp_path, "dead", "ls"), SECONDS)
        follow("relet dead ls")
        follow("relet dead retry", job_id)
        until(lambda: succeeded(tmp_path, "convert"), SECONDS)
        first.send_signal(signal.SIGINT)
        assert first.wait(SECONDS) == 0

    routine = next(block.text for block in blocks_of(PAGE) if "@app.routine" in block.text)
    (tmp_path / "tasks.py").write_text(f"{tasks}\n{routine}", "utf-8")
    (tmp_path / "hold").touch()
    with worker(tmp_path, "--worker", "first") as first:
        until(lambda: succeeded(tmp_path, "tasks.check_stock"), SECONDS)
        job_id = follow("relet enqueue send_invoice order_id=9").splitlines()[1]
        until(lambda: leases(tmp_path, "first"), SECONDS)
        first.send_signal(signal.SIGKILL)
        first.wait(SECONDS)

    (tmp_path / "hold").unlink()
    with worker(tmp_path, "--worker", "second"):
        until(lambda: succeeded(tmp_path, "send_invoice") == 2, SECONDS)
    assert f"its process {first.pid} is gone" in follow("relet jobs show", job_id)
