"""`relet up --dev`: variables from files, mocks, colours, and new processes when code changes."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from concurrent.futures import Future
from pathlib import Path
from threading import Event, Thread

from relet.runtime.clock import Clock
from relet.runtime.events import Emitter
from relet.supervise.envfile import variables
from relet.supervise.requests import Answer, Reload
from relet.supervise.watching import changes

FILES = (".env", ".env.local")
"""The weaker one first; what the environment said at the start is stronger than both."""


class Variables:
    """Keeps the environment, and so that of all that is started here, at what the files of a folder say.

    Mocks are on, unless somebody says otherwise."""

    def __init__(self, folder: Path, environ: MutableMapping[str, str], *, colour: bool) -> None:
        self._files = [folder / name for name in FILES]
        self._environ = environ
        self._given = frozenset(environ)
        self._usual = {"RELET_MOCK": "1", **({"FORCE_COLOR": "1"} if colour else {})}
        self._ours: frozenset[str] = frozenset()

    def read(self) -> list[str]:
        """Read the files anew. Returns the names of those that are there. Raises UsageError."""
        found = [file for file in self._files if file.is_file()]
        said = dict(self._usual)
        for file in found:
            said |= variables(file)
        ours = {name: value for name, value in said.items() if name not in self._given}
        for name in self._ours - ours.keys():
            del self._environ[name]
        self._environ.update(ours)
        self._ours = frozenset(ours)
        return [file.name for file in found]


class Reloading:
    """Asks for new processes whenever a source file has changed. The old ones finish what they run."""

    def __init__(
        self, folder: Path, post: Callable[[Reload, Callable[[Answer], None]], None], emit: Emitter, clock: Clock
    ) -> None:
        self._folder = folder
        self._post = post
        self._emit = emit
        self._clock = clock
        self._over = Event()
        Thread(target=self._watch, name="relet-watch", daemon=True).start()

    def close(self) -> None:
        """Look no more."""
        self._over.set()

    def _watch(self) -> None:
        for changed in changes(self._folder, self._over, self._clock, FILES):
            self._emit("up.changed", file=changed)
            done: Future[Answer] = Future()
            self._post(Reload(), done.set_result)
            done.result()  # what changes meanwhile is seen at the next look
