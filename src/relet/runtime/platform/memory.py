"""Read the memory that this container and its processes use, without the page cache, which the kernel can free.

The files are described in the kernel's admin-guide/cgroup-v2, admin-guide/cgroup-v1/memory and filesystems/proc.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

CAN_LIMIT_MEMORY: bool = sys.platform != "darwin"
"""Whether a process can limit its memory. macOS refuses any limit below the many gigabytes that it has already mapped."""

CGROUP_ROOT = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")

_V1_UNLIMITED = 1 << 62
"""Without a limit, cgroup v1 reports a number above this one."""
_V1_FIELDS = ("total_rss", "total_shmem")
_V2_FIELDS = ("anon", "shmem", "kernel_stack", "pagetables", "slab_unreclaimable", "sock")


class MemoryLimit(NamedTuple):
    """The memory limit of a control group, such as a container or a systemd service."""

    limit_bytes: int
    stat_file: Path
    fields: tuple[str, ...]

    def used_bytes(self) -> int:
        """Return the memory that counts against the limit and cannot be freed, or 0 if that is unknown."""
        return _sum_of(_read(self.stat_file), *self.fields)


def find_memory_limit() -> MemoryLimit | None:
    """Return the lowest limit among this process's control group and its ancestors, or None if none can be read."""
    memberships = [line.split(":", 2) for line in _read(OWN_CGROUPS).splitlines()]
    groups = {name: path for _, names, path in memberships for name in names.split(",")}
    limits = [
        *_limits(CGROUP_ROOT, groups.get("", ""), "memory.max", _V2_FIELDS),
        *_limits(CGROUP_ROOT / "memory", groups.get("memory", ""), "memory.limit_in_bytes", _V1_FIELDS),
    ]
    return min((limit for limit in limits if limit.used_bytes()), key=lambda limit: limit.limit_bytes, default=None)


def _limits(mount: Path, group: str, file: str, fields: tuple[str, ...]) -> Iterator[MemoryLimit]:
    # A container may see its group's path on the host, while that group is mounted as the root.
    path = Path(group.lstrip("/"))
    for folder in (path, *path.parents):
        text = _read(mount / folder / file).strip()
        if text.isdigit() and int(text) < _V1_UNLIMITED:
            yield MemoryLimit(int(text), mount / folder / "memory.stat", fields)


def process_bytes(pid: int) -> int:
    """Return the memory of a process, or 0 if it is unknown. Forked processes divide the pages that they share."""
    # The total comes from the kernel's counters, because smaps_rollup can omit a mapping while the process allocates.
    resident = _sum_of(_read(Path(f"/proc/{pid}/status")), "RssAnon:", "RssShmem:")
    rollup = _read(Path(f"/proc/{pid}/smaps_rollup"))
    own_share = _sum_of(rollup, "Pss_Anon:")  # Linux before 5.3 lacks this field.
    others_share = _sum_of(rollup, "Anonymous:") - own_share if own_share else 0
    return 1024 * (resident - others_share)


def data_bytes() -> int:
    """Return the memory of this process that counts against RLIMIT_DATA, or 0 if it is unknown."""
    return 1024 * _sum_of(_read(Path("/proc/self/status")), "VmData:")


def _sum_of(text: str, *fields: str) -> int:
    return sum(int(words[1]) for words in map(str.split, text.splitlines()) if words and words[0] in fields)


def _read(file: Path) -> str:
    """Return a small file's text, or "". This makes few system calls, because the thread waits for the GIL after each."""
    try:
        fd = os.open(file, os.O_RDONLY)
        try:
            return os.fsdecode(os.read(fd, 16384))
        finally:
            os.close(fd)
    except OSError:
        return ""
