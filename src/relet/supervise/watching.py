"""Notices when source files change, for development. It looks again and again: that works on mounted file systems, too."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from threading import Event

from relet.runtime.clock import MS, SECOND, Clock

LOOK_US = 300 * MS
REST = 30
"""Between two looks it rests for at least so many times as long as one takes: a large project costs no more than a small one."""
_PASSED_OVER = frozenset({"venv", "node_modules", "site-packages", "__pycache__"})
"""Folders that hold no source of the project; nor does one whose name begins with a dot."""
_SUFFIXES = (".py", ".toml")

Seen = Mapping[Path, int]


def changes(folder: Path, over: Event, clock: Clock, others: Collection[str] = ()) -> Iterator[str]:
    """A file that has changed, by name, each time that some have, until `over`. `others` count beside source and settings."""
    before, took_us = look(folder, others), 0
    while not over.wait(max(LOOK_US, REST * took_us) / SECOND):
        began = clock.steady()
        now = look(folder, others)
        took_us = clock.steady() - began
        changed = [path for path in before.keys() | now.keys() if before.get(path) != now.get(path)]
        before = now
        if changed:
            yield min(changed).name


def look(folder: Path, others: Collection[str] = ()) -> Seen:
    """When each source file was written last."""
    seen: dict[Path, int] = {}
    for root, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if name not in _PASSED_OVER and not name.startswith(".")]
        for name in files:
            if name.endswith(_SUFFIXES) or name in others:
                with suppress(OSError):  # removed between the two calls
                    seen[Path(root, name)] = Path(root, name).stat().st_mtime_ns
    return seen
