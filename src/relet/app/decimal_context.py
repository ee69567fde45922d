"""Let jobs compute with `decimal` as the application has set it up at import.

`decimal.getcontext()` is a context variable. Jobs inherit none, because libraries keep changeable objects in them: with
Sentry's scope, one job's user would appear in the next. Each job therefore starts from `decimal.DefaultContext`.
"""

from __future__ import annotations

import decimal
from collections.abc import Iterable

from relet.app.tasks.task import AnyTask

_STANDARD = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    traps=[decimal.DivisionByZero, decimal.InvalidOperation, decimal.Overflow],
)


def share_decimal_context(tasks: Iterable[AnyTask]) -> None:
    """Copy the calling thread's settings to `DefaultContext`, except those that the application has already set there."""
    # An adapter does pass the import's variables to its tasks, and a remote task does not run in Python.
    if all(task._spec.is_adapted or task._spec.executor == "remote" for task in tasks):
        return
    for name in ("prec", "rounding", "traps"):
        if getattr(decimal.DefaultContext, name) == getattr(_STANDARD, name):
            setattr(decimal.DefaultContext, name, getattr(decimal.getcontext(), name))
