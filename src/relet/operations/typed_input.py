"""Clean up and check input that a person typed into a form or a command.

Input from programs, through Python or the HTTP API, does not pass through here. Their values need no cleaning. Nor
should a time from a program be refused for being in the past, because it may have passed while the request was on its
way.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import tzinfo
from typing import Any

from relet.formats.duration import without_separators
from relet.formats.field_errors import field_error
from relet.operations.operation import AnyOperation
from relet.records.formatting import parse_future_time, time_ahead
from relet.runtime.clock import MINUTE

_NUMBERS = frozenset(("concurrency", "per_worker", "weight", "priority"))
_NAMES = {"name", "task", "queue", "worker", "model", "field", "event", "cause", "id", "url"}
_TRIMMED = _NUMBERS | _NAMES | {"rate", "max_wait", "amount", "due", "until", "delay", "lasts"}
"""The input fields from which surrounding whitespace is removed. Phone keyboards and pasting often add some."""


def tidy_input(operation: AnyOperation, values: Mapping[str, Any]) -> dict[str, Any]:
    """Remove stray whitespace, and the thousands separators of numbers."""
    # Do not trim the name when filtering by tenant or deleting a saved search (`views.delete`).
    # The stored name may really end in a space, and a trimmed name would not match it.
    trimmed = _TRIMMED | {"tenant"} if operation.noun in ("queues", "budgets") else _TRIMMED
    tidied = dict(values)
    for name, value in values.items():
        if name in trimmed and isinstance(value, str) and operation.name != "views.delete":
            tidied[name] = without_separators(value.strip()) if name in _NUMBERS else value.strip()
    return tidied


def future_field(operation: AnyOperation, values: Mapping[str, Any]) -> str | None:
    """Return the name of the input field that must hold a future time, such as the end of a pause, if there is one."""
    fields = operation.input_type.__struct_fields__
    if "due" in fields:
        return "due" if "due" in values and values.get("verb", "snooze") == "snooze" else None
    ends_a_pause = operation.noun in ("queues", "limits", "breakers", "customers", "alerts")
    return "until" if ends_a_pause and "until" in values else None


def require_future(text: str | float, now: int, *, name: str, zone: tzinfo | None = None) -> int:
    """Parse a time, and raise UsageError if it passed more than a minute ago. The error shows times in `zone`."""
    at = parse_future_time(text, now, name=name)
    if at < now - MINUTE:
        advice = 'Give a later time, or "now".' if name.endswith("due") else "Give a later time."
        raise field_error(
            name,
            f"{time_ahead(max(0, at), now, zone)} is in the past. {advice} Nothing was changed.",
            prefix=f"{name}: ",
        )
    return at
