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

    def catches(self, signal: int) -> bool:
        return bool(self.caught_signals >> (signal - 1) & 1)


def members_of(group: int) -> dict[int, Member]:
    """Return the running processes of a process group, by PID."""
    return dict(_read_proc(group) if HAS_PROC else _run_ps(group))


def without_descendants(members: Mapping[int, Member], ancestors: Collection[int]) -> set[int]:
    """Return the PIDs of the members that do not descend from any of `ancestors`."""
    remaining = set(members)
    parents = set(ancestors)
    while parents := {pid for pid in remaining if members[pid].parent in parents}:
        remaining -= parents
    return remaining


def _read_proc(group: int) -> Iterator[tuple[int, Member]]:
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            state, parent, own_group, *fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            if int(own_group) == group and state != b"Z":
                yield int(folder.name), Member(int(parent), caught_signals=int(fields[28]))


def _run_ps(group: int) -> Iterator[tuple[int, Member]]:
    command = ["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    for line in subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines():
        pid, parent, own_group, state = line.split()
        if int(own_group) == group and not state.startswith("Z"):
            yield int(pid), Member(int(parent))
