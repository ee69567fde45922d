"""Support partial updates of a limit, in which an omitted field keeps its current value."""

from __future__ import annotations

from enum import Enum

from relet.formats.field_errors import field_error
from relet.rules.limits.limits import QueueRule, rule_of

NONE = "none"
"""The text that an API request or a command passes to unset one field of a limit, such as its rate."""


class Kept(Enum):
    """The type of `KEPT`, the default value of arguments that should leave a setting unchanged when they are omitted."""

    KEPT = "as it is"


KEPT = Kept.KEPT
_FIELDS = {"concurrency": "concurrency", "rate": "rates", "per_worker": "per_worker"}


def to_request_value(value: float | str | Kept | None) -> float | str | None:
    """Convert a Python argument, such as `rate` in `queue.limit(rate=…)`, to its value in an API request.

    - To leave a setting unchanged, Python code passes `KEPT`, and the request has None.
    - To remove a setting, Python code passes None, and the request has the string "none".
    """
    return None if isinstance(value, Kept) else NONE if value is None else value


def parse_partial_rule(**fields: int | str | None) -> tuple[QueueRule, list[str]]:
    """Return a rule with the given fields, and the names of the omitted ones. Raises UsageError."""
    parsed = {name: _parse_field(name, text) for name, text in fields.items() if text is not None}
    return rule_of(**parsed), [_FIELDS[name] for name, text in fields.items() if text is None]  # type: ignore[arg-type]  # the keys are parameter names


def _parse_field(name: str, text: int | str) -> int | str | None:
    if text == NONE:
        return None
    if name == "rate" or not isinstance(text, str):
        return text
    if not text.isdecimal() or len(text) > 10:
        raise field_error(name, f'{text!r} must be a number or "none". Nothing was changed.', prefix=f"{name}: ")
    return int(text)
