"""Support `relet up --dev`: load .env files, colour the output, and reload on code changes.

Functions that are decorated with `@app.mock` are also replaced by their mocks.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from threading import Event

from relet.runtime.clock import MS, SECOND, Clock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.settings.envfile import read_env_file
from relet.supervise.control import Answer, Reload

ENV_FILES = (".env", ".env.local")
"""The environment files, lowest precedence first. Variables that were already set at startup override both."""
POLL_INTERVAL_US = 300 * MS
IDLE_FACTOR = 30
"""To limit its CPU use, the file watcher sleeps at least this many times as long as its last scan took."""
_SKIPPED_FOLDERS = frozenset({"venv", "node_modules", "site-packages", "__pycache__"})
"""Folders that are not scanned for source files. Folders whose names start with a dot are skipped too."""
_SUFFIXES = (".py", ".toml")

ModificationTimes = Mapping[Path, int]


class DevEnvironment:
    """Keeps the process environment, which child processes inherit, in sync with a folder's .env files.

    It also turns on Relet's mock mode (`RELET_MOCK`), unless the environment or a file turns it off.
    """

    def __init__(self, folder: Path, environ: MutableMapping[str, str], *, colour: bool) -> None:
        self._files = [folder / name for name in ENV_FILES]
        self._environ = environ
        self._inherited = frozenset(environ)
        self._defaults = {"RELET_MOCK": "1", **({"FORCE_COLOR": "1"} if colour else {})}
        self._managed: frozenset[str] = frozenset()

    def read(self) -> list[str]:
        """Update the environment from the .env files, and return the names of those that exist. Raises UsageError."""
        existing = [file for file in self._files if file.is_file()]
        values = dict(self._defaults)
        for file in existing:
            values |= read_env_file(file)
        managed = {name: value for name, value in values.items() if name not in self._inherited}
        for name in self._managed - managed.keys():
            del self._environ[name]
        self._environ.update(managed)
        self._managed = frozenset(managed)
        return [file.name for file in existing]


class AutoReloader:
    """Watches the source files, and asks the `relet up` supervisor to reload its processes when a file changes.

    The processes that are replaced finish their running jobs first.
    """

    def __init__(
        self, folder: Path, post: Callable[[Reload, Callable[[Answer], None]], None], emit: Emitter, clock: Clock
    ) -> None:
        self._folder = folder
        self._post = post
        self._emit = emit
        self._clock = clock
        self._stop = Event()
        Thread(target=self._watch, name="relet-watch", daemon=True).start()

    def close(self) -> None:
        self._stop.set()

    def _watch(self) -> None:
        for changed in watch_changes(self._folder, self._stop, self._clock, ENV_FILES):
            self._emit("up.changed", file=changed)
            done: Future[Answer] = Future()
            self._post(Reload(skips_flow_check=True), done.set_result)
            done.result()  # Wait for the reload. The next scan picks up files that change meanwhile.


def watch_changes(folder: Path, stop: Event, clock: Clock, others: Collection[str] = ()) -> Iterator[str]:
    """Watch the folder until `stop` is set. Whenever a scan finds changes, yield the name of one of the changed files.

    Source and settings files are watched, as well as the files named in `others`. This polls, because polling also
    works on mounted file systems.
    """
    before = scan_mtimes(folder, others)
    took_us = 0
    while not stop.wait(max(POLL_INTERVAL_US, IDLE_FACTOR * took_us) / SECOND):
        started_at = clock.steady()
        now = scan_mtimes(folder, others)
        took_us = clock.steady() - started_at
        changed = [path for path in before.keys() | now.keys() if before.get(path) != now.get(path)]
        before = now
        if changed:
            yield min(changed).name


def scan_mtimes(folder: Path, others: Collection[str] = ()) -> ModificationTimes:
    """Return the modification time of each source file under the folder."""
    mtimes: dict[Path, int] = {}
    for root, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if name not in _SKIPPED_FOLDERS and not name.startswith(".")]
        for name in files:
            if name.endswith(_SUFFIXES) or name in others:
                with suppress(OSError):  # The file may have been deleted since it was listed.
                    mtimes[Path(root, name)] = Path(root, name).stat().st_mtime_ns
    return mtimes
