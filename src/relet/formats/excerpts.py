"""Shorten a large value to a part of its JSON, which hides the same secrets as the whole value would.

The structure is cut first, and then redacted like any small value. A part of the JSON text could not be redacted as
reliably, because the name of a secret may be any distance before the cut.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, cast

import msgspec

from relet.formats.redact import HIDDEN, MAX_DEPTH, is_pair, redact, redact_value
from relet.formats.secret_finder import beginning, ending
from relet.formats.textsafe import shown

_CONTAINERS: tuple[type[Any], ...] = (dict, list, tuple)
_SCALARS = frozenset[type]((str, int, float, bool, type(None)))
_PAIR_CHARS = 200
"""The least that is kept of each string in a pair, so that the first can still be recognized as a name."""


def json_beginning(value: object, chars: int) -> str:
    """Return the redacted beginning of a value's JSON. Only that part of the value is read."""
    # The second pass finds a secret that is used as a dictionary's key.
    return redact(beginning(_redacted_part(value, chars, from_end=False), chars))


def storable_fields(fields: Mapping[str, object], limit: int) -> str | None:
    """Encode a dictionary of values from a task as a JSON object that is safe to store. Return None if it is empty.

    If the JSON is longer than `limit`, the result is instead an object whose key "clipped" holds the beginning and the
    end of that JSON. These are redacted before they are stored, because their structure is lost.
    """
    if not fields:
        return None
    try:
        text = msgspec.json.encode(fields, enc_hook=shown).decode()
    except (TypeError, ValueError, RecursionError):
        fields = {name: shown(value) for name, value in fields.items()}
        text = msgspec.json.encode(fields).decode()
    if len(text) > limit:
        mark = f"\n… {len(text):,} characters, shortened …\n"
        chars = (limit // 2 - len(mark)) // 2
        head = beginning(_redacted_part(fields, chars, from_end=False), chars)
        tail = ending(_redacted_part(fields, chars, from_end=True), chars)
        text = msgspec.json.encode({"clipped": f"{head}{mark}{tail}"}).decode()
    return text if "\\u0000" not in text else msgspec.json.encode({"fields": shown(text)}).decode()


def _redacted_part(value: object, chars: int, *, from_end: bool) -> str:
    part = _PartCopier(chars, from_end).copy(value, MAX_DEPTH)
    return msgspec.json.encode(redact_value(part), enc_hook=shown).decode()


class _PartCopier:
    """Copies the part of a value that makes up at least the first or the last `chars` characters of its JSON."""

    def __init__(self, chars: int, from_end: bool) -> None:
        self._chars_left = chars
        self._from_end = from_end

    def copy(self, value: Any, levels: int) -> object:
        if type(value) not in _SCALARS and not isinstance(value, _CONTAINERS):
            value = msgspec.to_builtins(value, enc_hook=shown)
        self._chars_left -= 1  # This stands for a quote, a bracket or a digit.
        if isinstance(value, str):
            return self._copy_text(value, max(self._chars_left, 0))
        if not isinstance(value, _CONTAINERS):
            return value
        if levels == 0:
            return HIDDEN
        if isinstance(value, Mapping):
            return self._copy_mapping(cast("Mapping[object, object]", value), levels - 1)
        if is_pair(value):
            return [self._copy_text(text, max(self._chars_left, _PAIR_CHARS)) for text in value]
        return self._in_order([self.copy(item, levels - 1) for item in self._while_room(value)])

    def _copy_mapping(self, mapping: Mapping[object, object], levels: int) -> dict[object, object]:
        members: list[tuple[object, object]] = []
        for key, member in self._while_room(mapping.items()):
            members.append((key, self.copy(member, levels)))
            self._chars_left -= len(key if isinstance(key, str) else "") + len('"":')
        return dict(self._in_order(members))

    def _copy_text(self, text: str, chars: int) -> str:
        self._chars_left -= len(text)
        return ending(text, chars) if self._from_end else beginning(text, chars)

    def _while_room(self, members: Any) -> Iterator[Any]:
        for member in reversed(members) if self._from_end else members:
            if self._chars_left <= 0:
                return
            yield member
            self._chars_left -= 1  # This stands for a comma or a bracket.

    def _in_order(self, members: list[Any]) -> list[Any]:
        return members[::-1] if self._from_end else members
