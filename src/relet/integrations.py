"""Skip an integration that turns itself on, if it does not fit the installed version of its library.

Relet cleans up after some libraries, or reports to them, merely because the application has them. Their
versions are the application's choice, so an unsuitable one must not make jobs fail.
"""

from __future__ import annotations

from importlib import import_module
from logging import Filter, LogRecord
from operator import attrgetter

from relet.formats.textsafe import describe
from relet.logs import get_logger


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

    def __init__(self, feature: str, *, requires: str, uses: tuple[str, ...]) -> None:
        """`feature` and `requires` are phrases for the warning. `uses` lists what must exist, as "module:attribute"."""
        self._feature = feature
        self._requires = requires
        self._uses = uses
        self._fits: bool | None = None

    def fits(self) -> bool:
        """Return whether the feature can be used. If not, log a warning.

        The first call imports the library, so call this only if that library is installed.
        """
        if self._fits is None:
            self._fits = self._check()
        return self._fits

    def _check(self) -> bool:
        try:
            for name in self._uses:
                module, _, attribute = name.partition(":")
                attrgetter(attribute)(import_module(module))
        except Exception as error:  # noqa: BLE001  an import of another version may raise anything
            _LOG.warning(
                "Relet does not %s, because that needs %s (%s). Jobs run without this feature.",
                self._feature,
                self._requires,
                describe(error),
            )
            return False
        return True
