"""Find the symbolic link, such as `current`, through which a command runs in a release.

A process's working directory is always the link's target. Only the variable PWD shows that the link exists.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


class ReleaseLink:
    """The symbolic link through which this process has entered its working directory."""

    def __init__(self, path: Path, entered: Path) -> None:
        """`entered` is the working directory as PWD names it, which is the link `path` or a folder below it."""
        self.path = path
        self.entered = entered
        self.release = path.resolve()
        """The release that this process is in. After a deploy, the link leads to another."""

    @classmethod
    def find(cls) -> ReleaseLink | None:
        """Return the last link in the path of the working directory, or None if PWD has no link or is outdated."""
        entered = Path(os.environ.get("PWD", ""))
        with suppress(OSError):
            if entered.is_absolute() and entered.samefile("."):
                return next((cls(path, entered) for path in (entered, *entered.parents) if path.is_symlink()), None)
        return None

    def through(self, path: Path) -> Path:
        """Rewrite a path inside the release so that it leads through the link. Other paths stay as they are."""
        return self.path / path.relative_to(self.release) if path.is_relative_to(self.release) else path

    def pinned(self, path: Path) -> Path:
        """Rewrite a path that leads through the link so that it stays in the release. Other paths stay as they are."""
        return self.release / path.relative_to(self.path) if path.is_relative_to(self.path) else path

    @property
    def releases(self) -> Path | None:
        """The folder of all releases, or None if this does not look like a link that a deploy changes.

        A link to another disk has a target outside its own folder, or is at the top level. A shortcut has the name of
        its target.
        """
        parent = self.path.parent.resolve()
        is_nearby = self.release.is_relative_to(parent) and parent != parent.parent
        return self.release.parent if is_nearby and self.release.name != self.path.name else None


def local_store(url: str, folder: Path) -> Path | None:
    """Return a store's SQLite file or its cluster's folder, or None if it has neither. Raises SettingsError.

    A relative URL starts at `folder`.
    """
    # The imports are inside the function, because the commands that only control a supervisor do not need them.
    from relet.store.open import is_cluster, sqlite_file

    if is_cluster(url):
        from relet.store.cluster.config import locate

        return locate(url, folder).folder(1).path.parent
    file = sqlite_file(url)
    return folder / file if file else None
