"""Follow a symbolic link, such as `current`, that each deploy points at a new release."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from relet.errors import ReletError, SettingsError
from relet.settings import Settings
from relet.supervise.program import Program
from relet.supervise.release_link import ReleaseLink, local_store
from relet.work.system.announcement import STORES_VARIABLE, announced_stores

_STORE_DIFFERS = (
    "it would not use the store in {path}. Stop `relet up`, keep that store outside the releases, and start it again. "
    "Name its SQLite file or its cluster.toml by an absolute path in `url`"
)
_PYTHON_DIFFERS = (
    "it does not use the Python in {path}, and a reload cannot change that. Restart `relet up` with the new release's "
    "Python, or keep one virtual environment outside the releases"
)


class _Release(NamedTuple):
    path: Path
    folder: Path
    """The supervisor's working directory, which is `path` or a folder below it."""
    configured_stores: set[Path]


class ReleaseFollower:
    """Moves the supervisor into the release that a link leads to, unless it would lose the store or its Python."""

    def __init__(self, link: ReleaseLink, programs: Sequence[Program], stores_file: Path) -> None:
        """Workers list their SQLite files in `stores_file`, because only they know a URL that is written in code."""
        self._link = link
        self._python = link.through(Path(sys.prefix))
        self._python_target = Path(sys.prefix).resolve()
        self._current = self._previous = _Release(link.release, Path.cwd(), set(_configured_stores(programs)))
        self._stores_file = stores_file
        self._announced_stores: dict[Path, Path] = {}
        """The workers' SQLite files, as paths through the link, and where each one first led."""

    def begin(self) -> None:
        """Make the workers that start from now on announce their stores."""
        with suppress(OSError):
            self._stores_file.unlink()
        os.environ[STORES_VARIABLE] = str(self._stores_file)

    def follow(self, read: Callable[[], Sequence[Program]]) -> tuple[Sequence[Program], str]:
        """Enter the link's release, and return the programs that `read` finds there, with an empty string.

        If the old release must be kept, return its programs and a warning instead. Raises ReletError if the
        configuration cannot be read, and then also keeps the old release.
        """
        old = self._previous = self._current
        _enter(self._link.entered)
        try:
            programs = read()
        except ReletError:
            with suppress(OSError):  # The old release may have been deleted.
                os.chdir(old.folder)
            raise
        new = _Release(self._link.path.resolve(), Path.cwd(), set(_configured_stores(programs)))
        if new.folder != old.folder and (obstacle := self._find_obstacle(new)):
            _enter(old.folder)
            return read(), f"keeping the old release {old.path} instead of {new.path}, because {obstacle}"
        self._switch_to(new)
        return programs, ""

    def go_back(self) -> bool:
        """Return to the release that the last `follow` has left. Return False if it has left none that still exists."""
        if self._previous.folder == self._current.folder:
            return False
        try:
            os.chdir(self._previous.folder)
        except OSError:
            return False
        self._switch_to(self._previous)
        return True

    def python_for(self, program: Program) -> str:
        """Return the Python of the release that a program starts in, even if the link leads to another by now."""
        names_link = Path(program.cwd).is_relative_to(self._link.path)
        return sys.executable if names_link else str(self._link.pinned(Path(sys.executable)))

    def _switch_to(self, release: _Release) -> None:
        _move_python_path(self._current.path, release.path)
        self._link.release = release.path
        self._current = release

    def _find_obstacle(self, new: _Release) -> str:
        """Return why the new release cannot take over, with the remedy, or an empty string if it can."""
        for named, target in announced_stores(self._stores_file):
            if (path := self._link.through(named)).is_relative_to(self._link.path):
                self._announced_stores.setdefault(path, target)
        abandoned = self._current.configured_stores - new.configured_stores
        abandoned |= {target for path, target in self._announced_stores.items() if path.resolve() != target}
        # The settings name a default file even if the application's code uses another store. That file does not exist.
        if store := min(filter(os.path.exists, abandoned), default=None):
            return _STORE_DIFFERS.format(path=store)
        # If the supervisor was started through the link's Python, each release's processes get their own.
        if Path(sys.executable).is_relative_to(self._link.path) or self._python.resolve() == self._python_target:
            return ""
        return _PYTHON_DIFFERS.format(path=self._python_target)


def _configured_stores(programs: Sequence[Program]) -> Iterator[Path]:
    for program in programs:
        folder = Path.cwd() / program.cwd
        with suppress(ReletError):  # A program that does not use Relet need not have valid settings.
            if store := local_store(Settings.load(env={**os.environ, **program.env}, cwd=folder).url, folder):
                yield store.resolve()


def _enter(folder: Path) -> None:
    try:
        os.chdir(folder)
    except OSError as error:
        raise SettingsError(
            f"The release {folder} cannot be entered: {error.strerror}.\nNothing was changed.\n"
            "Restore it, or point the link at another release, and reload."
        ) from None


def _move_python_path(old: Path, new: Path) -> None:
    """Replace the old release in PYTHONPATH. Django's `manage.py relet up` puts it there."""
    if old != new and "PYTHONPATH" in os.environ:
        os.environ["PYTHONPATH"] = os.pathsep.join(
            str(new / Path(entry).relative_to(old)) if Path(entry).is_relative_to(old) else entry
            for entry in os.environ["PYTHONPATH"].split(os.pathsep)
        )
