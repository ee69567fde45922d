"""Skip an integration that turns itself on, if it does not fit the installed version of its library.

Relet cleans up after some libraries, or reports to them, merely because the application has them. Their
versions are the application's choice, so an unsuitable one must not make jobs fail.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from importlib import import_module
from logging import Filter, LogRecord
from operator import attrgetter

from relet.formats.textsafe import describe
from relet.logs import get_logger

AFTER_BREAKING_CHANGE = "Upgrade Relet, or go back to an earlier version of that library."


class _OnlyOnce(Filter):
    """Drops a repeated warning. Several threads may check an integration at once, and each child process checks it."""

    def __init__(self) -> None:
        super().__init__()
        self._first: dict[str, LogRecord] = {}

    def filter(self, record: LogRecord) -> bool:
        return self._first.setdefault(record.getMessage(), record) is record


_LOG = get_logger("relet.integrations")
_LOG.addFilter(_OnlyOnce())


class Integration:
    """A feature that depends on the version of an optional library."""

    def __init__(
        self, feature: str, *, requires: str, uses: tuple[str, ...], since: Mapping[str, tuple[int, ...]] | None = None
    ) -> None:
        """`feature` and `requires` are phrases for the warning. `uses` lists what must exist, as "module:attribute".

        `since` gives the first version of each package that has those names. It tells a later version that has changed
        one of them from a version that is too old.
        """
        self._feature = feature
        self._requires = requires
        self.uses = uses
        self._since = since or {}
        self._fits: bool | None = None
        self._change = ""

    def fits(self) -> bool:
        """Return whether the feature can be used. If not, log a warning.

        The first call imports the library, so call this only if that library is installed.
        """
        if self._fits is None:
            self._fits = self._check()
        return self._fits

    def breaking_change(self) -> str:
        """Describe what a later version of the library has changed, or return "" if the library fits or is too old."""
        return "" if self.fits() else self._change

    def _check(self) -> bool:
        for name in self.uses:
            module, _, attribute = name.partition(":")
            try:
                attrgetter(attribute)(import_module(module))
            except Exception as error:  # noqa: BLE001  an import of another version may raise anything
                if isinstance(error, AttributeError) and (release := self._recent_release(module.partition(".")[0])):
                    self._change = f"{release} no longer has {module}.{attribute}"
                self._warn(error)
                return False
        return True

    def _recent_release(self, package: str) -> str | None:
        """Return the package's name and version, if `since` shows that it is not too old."""
        version = str(getattr(sys.modules.get(package), "__version__", ""))
        is_recent = package in self._since and tuple(map(int, re.findall(r"\d+", version))) >= self._since[package]
        return f"{package} {version}" if is_recent else None

    def _warn(self, error: Exception) -> None:
        cause = self._change or f"that needs {self._requires} ({describe(error)})"
        advice = f" {AFTER_BREAKING_CHANGE}" if self._change else ""
        _LOG.warning("Relet does not %s, because %s. Jobs run without this feature.%s", self._feature, cause, advice)
