"""Detect whether importing a module has created something that forked processes would wrongly share, or would lack."""

from __future__ import annotations

import gc
import os
import random  # noqa: TID251  only its classes are used
import signal
import sys
import tempfile
from logging import FileHandler
from pathlib import Path
from typing import Any

from relet.work.cleanup.process_state import TIMERS
from relet.work.executors.guard import children

SEEDED_LIBRARIES = ("numpy.random", "torch")
"""Modules with random number generators that a fork does not seed again, so that every job would get the same numbers."""


def process_resources() -> dict[str, object]:
    """Return a snapshot of this process, to compare before and after an import. This works only on Linux.

    Each key describes what the import does if its value differs.
    """
    gc.collect()
    objects = gc.get_objects()
    generators = [value for value in _instances(objects, random.Random) if not isinstance(value, random.SystemRandom)]
    # Processes can share a log file, because each line is flushed and appended.
    logs = {log.stream.fileno() for log in _instances(objects, FileHandler) if log.stream and log.mode == "a"}
    return {
        "starts a thread": _numbers_in("/proc/self/task"),
        "starts a process": children(os.getpid()),
        "opens a file or a connection": _numbers_in("/proc/self/fd") - logs,
        "creates shared memory or a process lock": Path("/proc/self/maps").read_bytes().count(b" rw-s "),
        "uses temporary files": tempfile.tempdir,
        "creates or uses a random number generator": (
            [generator.getstate() for generator in sorted(generators, key=id)],
            sys.modules.keys() & SEEDED_LIBRARIES,
        ),
        "sets a timer or handles SIGTERM": (*map(signal.getitimer, TIMERS), signal.getsignal(signal.SIGTERM)),
        "changes the working directory": Path.cwd(),
    }


def _instances(objects: list[object], kind: type) -> list[Any]:
    """Return the objects of a class. `isinstance` is avoided, because it would evaluate lazy proxies, such as Django's."""
    return [value for value in objects if issubclass(type(value), kind)]


def _numbers_in(directory: str) -> set[int]:
    """Return the numbered entries of a directory in `/proc`, without the descriptor that was opened to list it."""
    return {int(entry.name) for entry in list(Path(directory).iterdir()) if os.path.lexists(entry)}
