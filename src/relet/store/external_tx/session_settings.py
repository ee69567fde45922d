"""Keep the role and the search path that an atomic task chooses on PostgreSQL away from Relet's own statements.

The receipt's insert saves both in variables of its transaction. Relet switches back to them for each later write, and
then restores the task's, which its next statements and its deferred triggers need.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

Query = Callable[[str, Mapping[str, Any]], Iterable[Iterable[Any]]]


class SessionSettings(NamedTuple):
    role: str
    search_path: str


_NAMES = SessionSettings._fields
SAVE = [f"set_config('relet.{name}', current_setting('{name}'), true)" for name in _NAMES]
"""The expressions that save the settings until the end of the transaction."""
READ = "select " + ", ".join(f"current_setting('{name}')" for name in _NAMES)
_SWITCH = READ + "".join(f", set_config('{name}', :{name}, true)" for name in _NAMES)
_SWITCH_TO_SAVED = READ + "".join(
    f", set_config('{name}', coalesce(nullif(current_setting('relet.{name}', true), ''), current_setting('{name}')), true)"
    for name in _NAMES
)


@contextmanager
def switched(query: Query, settings: SessionSettings | None = None) -> Generator[None]:
    """Run the block with these settings, or else with the saved ones, if there are any."""
    (row,) = query(_SWITCH_TO_SAVED, {}) if settings is None else query(_SWITCH, settings._asdict())
    values = tuple(row)
    before, after = SessionSettings(*values[:2]), SessionSettings(*values[2:])

    def restore() -> None:
        if before != after:
            query(_SWITCH, before._asdict())

    try:
        yield
    except BaseException:
        with suppress(Exception):  # After a failed statement, the rollback restores them.
            restore()
        raise
    restore()
