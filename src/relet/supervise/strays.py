"""Find and kill daemons: processes that have left the process group of the supervised program that started them.

When a daemon's parent exits, the daemon becomes a child of the supervisor. The supervisor kills it once the supervised
process that it descends from has exited. This works only on Linux. Elsewhere, init adopts the daemons.

This module imports almost nothing, because the small watcher process (`orphans.py`) uses it too.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from relet.work.executors.guard import PR_SET_CHILD_SUBREAPER, ROUNDS, children, prctl, signal_to

MARK = "RELET_RUN"
"""The environment variable that identifies which supervised process a process descends from."""


def become_subreaper() -> None:
    """Make this process a subreaper, so that it becomes the parent of its orphaned descendants."""
    prctl(PR_SET_CHILD_SUBREAPER, 1)


def mark_of(number: int) -> str:
    """Return a marker that identifies a supervised process and all of its descendants.

    They inherit the marker in the environment variable `RELET_RUN`. It includes the supervisor's start time, because
    processes in different containers can have the same PID.
    """
    return f"{os.getpid()}-{start_time_of(os.getpid())}-{number}"


def reap_adopted(known: Collection[int]) -> None:
    """Reap the orphaned descendants that the supervisor has adopted, if they have exited.

    The PIDs in `known` are skipped, because the supervisor started those processes and reaps them elsewhere.
    """
    if sys.platform == "linux":
        with suppress(ChildProcessError):
            while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if ended.si_pid in known:
                    return
                os.waitpid(ended.si_pid, 0)


def kill_abandoned(known: Collection[int], living: Collection[int]) -> None:
    """Kill the daemons that supervised processes left behind when they exited.

    - `known`: the PIDs of the supervised processes themselves, which are not killed.
    - `living`: the supervisor's own ids for the processes that are still running. Their daemons are not killed.
    """
    marks = {*map(mark_of, living)}
    for pid in children(os.getpid()) - {*known}:
        mark = _read_mark(pid)
        if mark.startswith(f"{os.getpid()}-") and mark not in marks:
            signal_to(pid, signal.SIGKILL)


def kill_marked(marks: Collection[str]) -> None:
    """Kill the supervised processes with these markers (see `mark_of`) and their descendants, including orphans."""
    for _ in range(ROUNDS):
        pids = [int(path.name) for path in Path("/proc").glob("[0-9]*") if _read_mark(int(path.name)) in marks]
        if not pids:
            return
        for pid in pids:
            signal_to(pid, signal.SIGKILL)


def start_time_of(pid: int) -> str:
    """Return the process's start time as the kernel reports it, or an empty string if there is no such process."""
    if sys.platform == "linux":
        with suppress(OSError):
            state, *fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            return "" if state == "Z" else fields[18]
        return ""
    return subprocess.run(
        ["ps", "-o", "lstart=", "-p", str(pid)], capture_output=True, text=True, check=False
    ).stdout.strip()


def _read_mark(pid: int) -> str:
    with suppress(OSError):
        for variable in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
            if variable.startswith(f"{MARK}=".encode()):
                return variable.partition(b"=")[2].decode(errors="replace")
    return ""
