"""What Relet's plugin needs from Alembic beyond its public API. Alembic imports this module during its own import."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, cast

from relet.errors import ReletError


class _IterableModule(ModuleType):
    def __iter__(self) -> Iterator[ModuleType]:
        yield self


def make_plugin_iterable(module_name: str) -> None:
    """Suit Alembic 1.18.0 to 1.20.0, which loop over what an entry point loads. Later ones warn unless it is a module."""
    sys.modules[module_name].__class__ = _IterableModule


def add_name_filter(context: Any, include_name: Callable[..., bool]) -> None:
    """Hide tables from a run of autogenerate, for which a plugin has no public way.

    Raises ReletError if this Alembic keeps its filters elsewhere, because its migration could drop the jobs.
    """
    filters = getattr(context, "_name_filters", None)
    if not isinstance(filters, list):
        raise ReletError(
            "Relet cannot hide its tables from this version of Alembic, so no migration was generated. Upgrade Relet. "
            "Until then, pass include_name=relet.contrib.alembic.include_name and autogenerate_plugins="
            '["alembic.autogenerate.*", "~alembic.autogenerate.relet"] to context.configure().'
        )
    cast("list[object]", filters).append(include_name)
