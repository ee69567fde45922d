"""List the processes of a supervised command, so that its stop signal reaches the right ones."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

HAS_PROC: bool = sys.platform.startswith("linux")


class Member(NamedTuple):
    """A running process of a process group."""

    parent: int
    caught_signals: int = 0
    """A bit mask of the signals for which the process has a handler. It is known only on Linux."""
    blocked_signals: int = 0

    def catches(self, signal: int) -> bool:
        return bool(self.caught_signals >> (signal - 1) & 1)

    def handles_now(self, signal: int) -> bool:
        """Return whether the process has a handler for the signal, and has not blocked it."""
        return self.catches(signal) and not self.blocked_signals >> (signal - 1) & 1


def members_of(group: int) -> dict[int, Member]:
    """Return the running processes of a process group, by PID."""
    return dict(_read_proc(group) if HAS_PROC else _run_ps(group))


def stop_targets(members: Mapping[int, Member], workers: Collection[int]) -> set[int]:
    """Return the PIDs of the members that get the stop signal.

    The descendants of `workers` are spared, because they run the jobs. So are the readers of their output, such as
    `tee`, because writing to a broken pipe would fail a job.
    """
    remaining = set(members) - descendants(members, workers)
    writers = set(workers)
    while pipes := _pipes(writers, 1) | _pipes(writers, 2):
        writers = {pid for pid in remaining if pid not in workers and _pipes([pid], 0) & pipes}
        remaining -= writers
    return remaining


def descendants(members: Mapping[int, Member], ancestors: Collection[int]) -> set[int]:
    """Return the PIDs of the members that descend from these processes."""
    found: set[int] = set()
    parents = set(ancestors)
    while parents := {pid for pid in members.keys() - found if members[pid].parent in parents}:
        found |= parents
    return found


def _pipes(pids: Collection[int], fd: int) -> set[str]:
    """Return the pipes that these processes have open as descriptor `fd`. They are known only on Linux."""
    files: set[str] = set()
    for pid in pids:
        with suppress(OSError):
            files.add(str(Path(f"/proc/{pid}/fd/{fd}").readlink()))
    return {file for file in files if file.startswith("pipe:")}


def _read_proc(group: int) -> Iterator[tuple[int, Member]]:
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            state, parent, own_group, *fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            if int(own_group) == group and state != b"Z":
                member = Member(int(parent), caught_signals=int(fields[28]), blocked_signals=int(fields[26]))
                yield int(folder.name), member


def _run_ps(group: int) -> Iterator[tuple[int, Member]]:
    command = ["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    for line in subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines():
        pid, parent, own_group, state = line.split()
        if int(own_group) == group and not state.startswith("Z"):
            yield int(pid), Member(int(parent))
