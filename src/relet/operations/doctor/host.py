"""Check this host: the Python interpreter, system limits, and the disk that holds a SQLite store."""

from __future__ import annotations

import errno
import os
import platform
import sqlite3
import sys
from pathlib import Path

from relet.errors import SettingsError
from relet.formats.duration import format_us
from relet.operations.doctor.findings import Findings, bad, note, ok, warning
from relet.records.formatting import size
from relet.runtime.clock import Clock
from relet.runtime.platform.host import file_system, open_files_limit
from relet.settings import Settings
from relet.store.open import is_cluster, sqlite_file
from relet.store.sqlite.driver import has_wal_reset_bug
from relet.store.sqlite.open import NETWORK_FILE_SYSTEMS

MIN_OPEN_FILES = 1024
_WRITE_ADVICE: dict[int | None, str] = {
    **dict.fromkeys((errno.EACCES, errno.EPERM), "give this user write permission there"),
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT), "free some space; running workers then continue by themselves"),
    errno.EROFS: "mount that file system for writing",
}
MIN_FREE_BYTES = 1_000_000_000
MIN_FREE_MEMORY_FRACTION = 0.05
PROBES = 10
SLOW_SYNC_US = 20_000
FAST_SYNC_US = 50
"""A real fsync takes at least this long on any disk.

A faster fsync suggests that the data only reached a cache, and would be lost in a power failure.
"""


def check_python() -> Findings:
    """Check the Python interpreter, the open file limit and the available memory."""
    version = platform.python_version()
    if sys.maxsize < 2**32:
        yield bad("python", f"Python {version} is a 32-bit build", "use a 64-bit Python: ids and times need it")
    else:
        yield ok("python", f"{platform.python_implementation()} {version}")
    yield from _check_files()
    yield from _check_memory()


def _check_memory() -> Findings:
    """Check the available memory on Linux, which kills the largest process when memory runs out."""
    try:
        lines = Path("/proc/meminfo").read_text().splitlines()
    except OSError:
        return
    facts = {name: int(rest.split()[0]) * 1024 for name, _, rest in (line.partition(":") for line in lines)}
    total = facts.get("MemTotal", 0)
    free = facts.get("MemAvailable")
    if not total or free is None:
        return
    message = f"{size(free)} of {size(total)} are available"
    if free < total * MIN_FREE_MEMORY_FRACTION:
        yield warning(
            "memory", message, "check usage with relet up status; limit it with max_memory_restart, or a task's memory="
        )
    else:
        yield ok("memory", message)


def _check_files() -> Findings:
    soft = open_files_limit()
    if soft is None:
        return
    if 0 <= soft < MIN_OPEN_FILES:
        yield warning("limits", f"a process may open only {soft} files", f"ulimit -n {MIN_OPEN_FILES * 4}")
    else:
        yield ok("limits", "open files: no limit" if soft < 0 else f"open files: {soft:,}")


def check_sqlite_library(settings: Settings) -> Findings:
    """Check the SQLite version for a known bug.

    Versions 3.7.0 to 3.51.2 can corrupt a database in WAL mode when several connections write and checkpoint at once.
    """
    if not settings.url.startswith("sqlite"):
        return
    stdlib = settings.url.startswith("sqlite+stdlib")
    version = sqlite3.sqlite_version if stdlib else _apsw_version()
    name = "Python's own SQLite" if stdlib else "SQLite of apsw"
    if has_wal_reset_bug(tuple(map(int, version.split(".")))):
        remedy = "use sqlite:/// (apsw brings a newer one)" if stdlib else "pip install --upgrade apsw"
        message = f"{name} is {version}; up to 3.51.2 several writers can corrupt the file (WAL-reset bug)"
        yield bad("sqlite library", message, f"{remedy}, or run a Python with SQLite 3.51.3 or newer")
    else:
        yield ok("sqlite library", f"{name} is {version}")


def _apsw_version() -> str:
    import apsw

    return apsw.sqlite_lib_version()


def check_disk(settings: Settings, clock: Clock) -> Findings:
    """Check the free space, the file system and the fsync behaviour of a SQLite file's disk."""
    file = _replica_file(settings.url) if is_cluster(settings.url) else sqlite_file(settings.url)
    if file is None:
        return
    folder = file.absolute().parent
    if not folder.is_dir():
        yield bad("disk", f"directory {folder} does not exist", f"mkdir -p {folder}, or correct the URL")
        return
    import shutil

    free = shutil.disk_usage(folder).free
    message = f"{size(free)} free in {folder}"
    yield (
        warning("disk", message, "free some space: a full disk refuses new jobs")
        if free < MIN_FREE_BYTES
        else ok("disk", message)
    )
    yield from _check_file_system(folder)
    yield from _check_sync(folder, clock)


def _replica_file(url: str) -> Path | None:
    """Return the path of this node's copy of the database, or None if it is missing, which another check reports."""
    from relet.store.cluster.config import locate

    try:
        file = locate(url).local_folder().replica
    except SettingsError:
        return None
    return file if os.access(file, os.F_OK) else None


def _check_file_system(folder: Path) -> Findings:
    kind = file_system(folder)
    if kind in NETWORK_FILE_SYSTEMS:
        yield bad(
            "file system", f"{kind} is a network file system", "keep a SQLite store on a local disk, or use PostgreSQL"
        )
    elif kind:
        yield ok("file system", kind)


def _check_sync(folder: Path, clock: Clock) -> Findings:
    """Measure the cost of a commit by writing a few blocks next to the database file, each followed by an fsync."""
    try:
        from tempfile import TemporaryFile

        with TemporaryFile(dir=folder) as stream:
            times = sorted(_time_one_fsync(stream.fileno(), clock) for _ in range(PROBES))
    except OSError as error:
        advice = _WRITE_ADVICE.get(error.errno, "check that disk")
        yield bad("fsync", f"{folder} cannot be written: {error.strerror}", advice)
        return
    median = times[len(times) // 2]
    if median > SLOW_SYNC_US:
        yield warning("fsync", f"an fsync takes {format_us(median)}", "commits wait for it: use a faster disk")
    elif median < FAST_SYNC_US:
        yield note("fsync", f"an fsync takes {format_us(median)}: this disk may not survive a power loss")
    else:
        yield ok("fsync", f"an fsync takes {format_us(median)}")


def _time_one_fsync(file: int, clock: Clock) -> int:
    began = clock.steady()
    os.write(file, b"x" * 4096)
    os.fsync(file)
    return clock.steady() - began
