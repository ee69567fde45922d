"""Refuse a release of Celery or psycopg whose internals Relet was not tested with.

Relet's extras have the same bounds, but an application may install these libraries by itself.
"""

from __future__ import annotations

import re
from importlib import import_module

from relet.errors import SettingsError

TESTED_VERSIONS = {"celery": ("5.4", "5.8"), "psycopg": ("3.2.1", "3.4")}
"""For each library, its oldest tested version, and the first version that is too new."""


def require_tested_version(library: str) -> None:
    """Raise SettingsError unless the installed version of a library is in `TESTED_VERSIONS`."""
    oldest, too_new = TESTED_VERSIONS[library]
    installed: str = import_module(library).__version__
    if not _numbers(oldest) <= _numbers(installed) < _numbers(too_new):
        raise SettingsError(
            f"Relet relies on internals of {library}, and was not tested with the installed version {installed}. "
            f"{'Upgrade Relet, or install' if _numbers(installed) > _numbers(oldest) else 'Install'} a tested one: "
            f"pip install '{library}>={oldest},<{too_new}'"
        )


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))
