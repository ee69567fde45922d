"""Tell whether the sender of a message in the old broker has hidden its arguments with `argsrepr` or `kwargsrepr`.

RabbitMQ keeps only the headers of those names, which Celery otherwise fills in by itself. Celery's own text cannot always
be rebuilt, because JSON changes tuples, keys and time zones. So a text counts as a disguise only if it lacks a value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, cast
from uuid import UUID

from relet.contrib.celery.messages import Message
from relet.introspection.celery import saferepr

PLACEHOLDER = "<hidden>"
_LEVELS = 3
"""How many levels of nested lists and dicts Celery shows."""
_MARGIN_CHARS = 100
"""The room for what Celery writes between two values, such as a key or a time zone."""


def concealing_reprs(celery: Any, message: Message) -> dict[str, str]:
    """Return the options `argsrepr` and `kwargsrepr` that the sender may have given, unless the broker has kept them."""
    reprs: dict[str, str] = {}
    for name, arguments in zip(("argsrepr", "kwargsrepr"), message.call, strict=True):
        text = message.headers.get(name)
        if text is None or name in message.properties:
            continue
        max_chars = getattr(celery.amqp, f"{name}_maxsize")
        forms = [tuple(arguments), list(arguments)] if name == "argsrepr" else [arguments]
        if any(text == saferepr(form, max_chars) for form in forms):
            continue
        values = list(_value_texts(arguments, _LEVELS))
        if not _shows_all(str(text), values, max_chars):
            # A text with some of the values may be Celery's own after all, and has no names by which to mask them.
            reprs[name] = PLACEHOLDER if any(value in str(text) for value in values) else text
    return reprs


def _value_texts(value: Any, levels: int) -> Iterator[str]:
    """Yield Celery's text for each plain value. Other objects are left out, because a job shows only their types."""
    if isinstance(value, dict | list | tuple):
        members = cast("list[Any]", value.values() if isinstance(value, dict) else value)
        for member in members if levels else ():
            yield from _value_texts(member, levels - 1)
    elif isinstance(value, datetime | time):
        yield repr(value.replace(tzinfo=None)).removesuffix(")")
    elif isinstance(value, str | bytes | int | float | Decimal | UUID | date | None):
        yield saferepr(value)


def _shows_all(text: str, values: list[str], max_chars: int) -> bool:
    """Return whether the text has these values in order, up to the point at which Celery cuts it."""
    position = 0
    for value in values:
        room = max_chars - _MARGIN_CHARS - position
        if len(value) > room:  # Celery cuts a string after a word.
            return room <= 0 or value[:room].partition(" ")[0] in text[position:]
        found = re.compile(rf"(?<!\w){re.escape(value)}(?!\w)").search(text, position)
        if found is None:
            return False
        position = found.end()
    return True
