"""Mask the values of a job's secret arguments in the errors and log lines that the job produces.

`redact` recognizes a secret by the name beside it, which an error such as "invalid literal for int(): 'hunter2'" lacks.
Many readers of an error do not have the job's arguments, so the worker masks these values before it stores the text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, cast
from urllib.parse import quote, quote_plus

from relet.formats.hidden_argument import visible_arguments
from relet.formats.redact import is_pair, is_secret_name, secrets_in
from relet.formats.secret_finder import HIDDEN, is_token_count

MIN_SECRET_CHARS = 6
"""A shorter value is likely to be a part of ordinary words and numbers too."""
_JSON_SCALAR = re.compile(r'"(?:[^"\\]|\\.)*"(?!\s*:)|(?P<name>"(?:[^"\\]|\\.)*")|-?\d[\d.eE+-]*')


class SecretValues:
    """The values that are hidden when the given JSON arguments are displayed."""

    def __init__(self, arguments: Iterable[str]) -> None:
        values = set[str]()
        for text in arguments:
            with suppress(ValueError, RecursionError):
                values.update(_secrets(json.loads(visible_arguments(text), parse_float=str), is_secret=False))
        spellings = {text for value in values if len(value) >= MIN_SECRET_CHARS for text in _spellings(value)}
        # The longest goes first, because one secret may contain another.
        self._spellings = sorted(spellings, key=len, reverse=True)

    def __bool__(self) -> bool:
        return bool(self._spellings)

    def mask(self, text: str) -> str:
        """Replace each of the values in a text with the placeholder."""
        for spelling in self._spellings:
            text = text.replace(spelling, HIDDEN)
        return text

    def mask_json(self, text: str) -> str:
        """Mask the strings and numbers in JSON text, which stays valid."""
        return _JSON_SCALAR.sub(self._mask_scalar, text)

    def _mask_scalar(self, match: re.Match[str]) -> str:
        value = json.loads(match[0]) if match[0].startswith('"') else match[0]
        masked = value if match["name"] else self.mask(value)
        return match[0] if masked == value else json.dumps(masked)


def _secrets(value: Any, *, is_secret: bool) -> Iterator[str]:
    if isinstance(value, dict):
        for name, member in cast("dict[str, Any]", value).items():
            is_hidden = is_secret_name(name) and not (isinstance(member, int) and is_token_count(name))
            yield from _secrets(member, is_secret=is_secret or is_hidden)
    elif isinstance(value, list):
        items = cast("list[Any]", value)
        for item in [{items[0]: items[1]}] if is_pair(items) and not is_secret else items:
            yield from _secrets(item, is_secret=is_secret)
    elif isinstance(value, str):
        yield from secrets_in(value)
        if is_secret:
            yield value.strip()
    elif is_secret and type(value) is int:
        yield str(value)


def _spellings(value: str) -> set[str]:
    """Return a value as plain text, and as it is escaped in a repr, in JSON and in a URL."""
    quoted = (repr(value), json.dumps(value), json.dumps(value, ensure_ascii=False))
    encoded = value.encode(errors="replace")
    return {value, *(text[1:-1] for text in quoted), repr(encoded)[2:-1], quote(encoded, safe=""), quote_plus(encoded)}
