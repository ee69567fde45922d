"""Warn if jobs will not compute with `decimal` as the application has set it up.

`decimal.getcontext()` is a context variable. Jobs inherit none, because libraries keep changeable objects in them: with
Sentry's scope, one job's user would appear in the next. Each job therefore starts from `decimal.DefaultContext`.
"""

from __future__ import annotations

import decimal
from collections.abc import Iterable

from relet.app.tasks.task import AnyTask
from relet.logs import get_logger

_COMPARED = ("prec", "rounding", "traps")


def check_decimal_context(tasks: Iterable[AnyTask]) -> None:
    """Log a warning if the calling thread's context differs from the one that the jobs of these tasks will get."""
    # An adapter does pass the import's variables to its tasks, and a remote task does not run in Python.
    if all(task._spec.is_adapted or task._spec.executor == "remote" for task in tasks):
        return
    here = decimal.getcontext()
    if different := [name for name in _COMPARED if getattr(here, name) != getattr(decimal.DefaultContext, name)]:
        get_logger().warning(
            "decimal: getcontext() and DefaultContext differ in %s. Jobs start from DefaultContext, so they may compute "
            "other results than a direct call. Make the same change in both.",
            " and ".join(different),
        )
