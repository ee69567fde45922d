"""Add a filter to a run of Alembic's autogenerate. A plugin has no public way to hide a table from the comparison."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from relet.errors import ReletError


def add_name_filter(context: Any, include_name: Callable[..., bool]) -> None:
    """Raises ReletError if this Alembic keeps its filters elsewhere, because its migration could drop the jobs."""
    filters = getattr(context, "_name_filters", None)
    if not isinstance(filters, list):
        raise ReletError(
            "Relet cannot hide its tables from this version of Alembic, so no migration was generated. Upgrade Relet. "
            "Until then, pass include_name=relet.contrib.alembic.include_name and autogenerate_plugins="
            '["alembic.autogenerate.*", "~alembic.autogenerate.relet"] to context.configure().'
        )
    cast("list[object]", filters).append(include_name)
