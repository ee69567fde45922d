"""Job priorities. Within a queue, the ready job with the highest number runs first."""

from __future__ import annotations

import re

from relet.formats.field_errors import invalid_value
from relet.formats.textsafe import shown

LOW = 0
NORMAL = 1
HIGH = 2
CRITICAL = 3

LOWEST = -(2**15)
HIGHEST = 2**15 - 1

Priority = int | str
"""A priority name ("low", "normal", "high", "critical"; case-insensitive) or a 16-bit integer, also as text ("7")."""

_NUMBERS = {"low": LOW, "normal": NORMAL, "high": HIGH, "critical": CRITICAL}
_NAMES = {number: name for name, number in _NUMBERS.items()}
_INTEGER = re.compile(r"[+-]?[0-9]{1,5}", re.ASCII)


def to_priority(priority: Priority) -> int:
    """Convert a priority to its number. Raises `UsageError` for an unknown name or a number that exceeds 16 bits."""
    number = _number(priority)
    if number is None or not LOWEST <= number <= HIGHEST:
        raise invalid_value(
            "priority",
            f"{shown(priority)} is not a priority. Give low, normal, high, critical, or an integer from "
            f"{LOWEST} to {HIGHEST}; higher goes first.",
        )
    return number


def priority_name(number: int) -> str:
    """Return the display name of a priority, such as "high" for 2, or the number as text if it has no name."""
    return _NAMES.get(number, str(number))


def _number(priority: object) -> int | None:
    if isinstance(priority, bool):
        return None
    if isinstance(priority, int):
        return int(priority)
    if not isinstance(priority, str):
        return None
    text = priority.strip().lower()
    return _NUMBERS[text] if text in _NUMBERS else int(text) if _INTEGER.fullmatch(text) else None
