"""What all records have in common."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import cache
from typing import Any, ClassVar, Self, cast
from uuid import UUID

import msgspec

from relet.job.moment import from_at


class Record(msgspec.Struct, frozen=True):
    """One thing as it stood when it was read: the same for Python, for `--json` and over HTTP.

    Ids are UUIDs, moments are UTC datetimes, and counts at their cap mean "at least". Later versions may add fields; none is
    removed or changes its meaning. A field that has another name in JSON says so by `field(name=…)`.
    """

    known_as: ClassVar[str] = ""
    """Its name in the description of the HTTP API, if that is not the name of its class."""

    @classmethod
    def _from(cls, /, *rows: object, **given: Any) -> Self:
        """Build the record. A field that is not given takes the value of the same name from the first of `rows` that has one,
        with moments and ids converted; else its default."""
        for row in rows:
            for name, convert in _fields(cls):
                if name not in given and hasattr(row, name):
                    value = getattr(row, name)
                    given[name] = value if convert is None or value is None else convert(value)
        return cls(**given)


@cache
def _fields(kind: type[Record]) -> list[tuple[str, Callable[[Any], Any] | None]]:
    return [(field.name, _converter(field.type)) for field in msgspec.structs.fields(kind)]


def _converter(kind: object) -> Callable[[Any], Any] | None:
    if kind in (datetime, datetime | None):
        return from_at
    return (lambda value: UUID(bytes=value)) if kind in (UUID, UUID | None) else None


def data_of(text: str | None) -> dict[str, Any]:
    """A stored JSON object. What somebody else wrote into the row, and is none, is shown as text and hinders nobody."""
    if not text:
        return {}
    found = value_of(text)
    return cast("dict[str, Any]", found) if isinstance(found, dict) else {"unreadable": text}


def value_of(text: str | None) -> Any:
    """Stored JSON as a value; text that is none, as it is."""
    if text is None:
        return None
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def words_of(text: str | None) -> list[str]:
    """A stored JSON list of words."""
    found = value_of(text)
    return [str(word) for word in cast("list[object]", found)] if isinstance(found, list) else []
