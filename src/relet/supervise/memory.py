"""Measure the memory and CPU time that a process and its descendants use."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from relet.runtime.clock import SECOND
from relet.work.executors.guard import descendants

OOM_COUNTER_FILES = ("/sys/fs/cgroup/memory.events", "/proc/vmstat")
"""The files in which the kernel counts out-of-memory kills, first for the container and then for the host."""


class ProcessUsage(NamedTuple):
    """A process's current memory use and the CPU time that it has used since it started."""

    rss_bytes: int
    cpu_us: int


def usage(pid: int) -> ProcessUsage | None:
    """Return the usage of a process and its descendants, or None if the host does not provide it.

    Memory that these processes share is counted once if the kernel reports proportional set sizes.
    """
    family = descendants(pid)
    if not family:
        return _own_usage(pid)
    usages = [used for member in (pid, *family) if (used := _own_usage(member)) is not None]
    shares = [share for member in (pid, *family) if (share := _proportional_size(member)) is not None]
    if not usages:
        return None
    rss = sum(shares) if len(shares) == len(usages) else sum(used.rss_bytes for used in usages)
    return ProcessUsage(rss, sum(used.cpu_us for used in usages))


def _own_usage(pid: int) -> ProcessUsage | None:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    ticks = int(fields[11]) + int(fields[12])
    return ProcessUsage(int(fields[21]) * os.sysconf("SC_PAGESIZE"), ticks * SECOND // os.sysconf("SC_CLK_TCK"))


def _proportional_size(pid: int) -> int | None:
    """Return the proportional set size in bytes, in which memory that two processes share counts half for each."""
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
            if line.startswith("Pss:"):
                return int(line.split()[1]) * 1024
    return None


def oom_kills() -> int:
    """Return the number of processes that the kernel has killed for lack of memory, or 0 if that is not available."""
    for file in OOM_COUNTER_FILES:
        with suppress(OSError):
            for line in Path(file).read_text().splitlines():
                if line.startswith("oom_kill "):
                    return int(line.split()[1])
    return 0
