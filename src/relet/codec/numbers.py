"""Match the numbers in plain JSON to a type hint, so that decoding does not round them.

Decoders silently round in two cases. They turn any integer into a `float`, and pydantic reads a number for a `Decimal`
through a float.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Any

import msgspec

from relet.codec.payload import json_hook
from relet.codec.roundtrip import Difference, rounding_message
from relet.codec.shapes import Shape, alternatives_of, container_for, members_of, path_text
from relet.codec.written_number import WrittenNumber, decode_exactly

_Path = tuple[str | int, ...]
_Replace = Callable[[Any, set[type | None], _Path], Any]
"""Takes a number, the types that the hint allows in its place, and its path. Returns the number's replacement."""

_DIGITS_AS_ZEROS = bytes(ord("0") if chr(n) in "0123456789" else n if chr(n) in '."' else ord(" ") for n in range(256))
_LONG_INTEGER = b" " + b"0" * 16
_FRACTION = re.compile(r"[:,\[]\s*-?[0-9]+[.eE]")
_INVALID_JSON = (msgspec.DecodeError, ValueError, RecursionError)
_NUMBERS = (int, float, WrittenNumber)


def find_rounded_integer(shape: Shape, text: str) -> Difference | None:
    """Find an integer in a JSON text that would be rounded, because the type hint asks for a float."""
    # A float holds every integer of up to 15 digits. This search is many times faster than a regular expression.
    if _LONG_INTEGER not in f" {text}".encode(errors="replace").translate(_DIGITS_AS_ZEROS):
        return None
    found: list[Difference] = []

    def check(number: Any, kinds: set[type | None], path: _Path) -> Any:
        if type(number) is int and float in kinds and kinds.isdisjoint((int, Decimal, None)) and _is_rounded(number):
            found.append((path_text(list(path)), rounding_message(number)))
        return number

    with suppress(*_INVALID_JSON):  # Invalid JSON is reported when it is decoded.
        _replace_numbers(shape, msgspec.json.decode(text), check)
    return found[0] if found else None


def _is_rounded(number: int) -> bool:
    # JavaScript and Go write a large float as its shortest digits followed by zeros, such as 1152921504606847000 for
    # 2.0**60. Such a number arrives as the float that was sent.
    with suppress(OverflowError):
        return number not in (float(number), Decimal(repr(float(number))))
    return True


def with_quoted_decimals(shape: Shape, text: str) -> str:
    """Write the numbers that are meant for a `Decimal` as JSON strings, from which pydantic reads every digit.

    Invalid JSON is returned unchanged.
    """
    if _survives_parsing(text) or not _FRACTION.search(f",{text}"):
        return text

    def quote(number: Any, kinds: set[type | None], _path: _Path) -> Any:
        is_decimal = Decimal in kinds and kinds <= {Decimal, int, type(None), list, dict}
        return number.text if is_decimal and isinstance(number, WrittenNumber) else number

    with suppress(*_INVALID_JSON):
        return msgspec.json.encode(_replace_numbers(shape, decode_exactly(text), quote), enc_hook=json_hook).decode()
    return text


def _survives_parsing(text: str) -> bool:
    """Return whether an ordinary parser keeps every digit of a JSON text, as it does if Python values were encoded."""
    try:
        return msgspec.json.encode(msgspec.json.decode(text)) == text.rstrip().encode()
    except _INVALID_JSON:
        return False


def with_plain_floats(shape: Shape, value: Any) -> Any:
    """Replace each `WrittenNumber` with a plain float, except where the type hint allows any value."""

    def plain(number: Any, kinds: set[type | None], _path: _Path) -> Any:
        return number if type(number) is int or kinds <= {None, type(None)} else float(number)

    return _replace_numbers(shape, value, plain)


def _replace_numbers(shape: Shape, value: Any, replace: _Replace, path: _Path = ()) -> Any:
    if type(value) in _NUMBERS:
        return replace(value, {each.kind for each in alternatives_of(shape)}, path)
    if (container := container_for(shape, value)) is None:
        return value
    members = dict(members_of(value))
    for place, member in members.items():
        if inner := container.members.get(place, container.rest):
            members[place] = _replace_numbers(inner, member, replace, (*path, place))
    return members if container.kind is dict else list(members.values())
