"""Add fields to the records of every logger."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import cache, wraps
from typing import Any


@cache
def add_to_log_records(fields: Callable[[], Mapping[str, str]]) -> None:
    """From now on, give each new record those of `fields()` that it lacks. A repeated call does nothing.

    This wraps `Logger.makeRecord`, because a record factory will not do: the application's next factory may replace
    it, and `extra=` raises KeyError for a name that a factory has set.
    """
    make_record = logging.Logger.makeRecord

    @wraps(make_record)
    def make_record_with_fields(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = make_record(*args, **kwargs)
        for name, value in fields().items():
            vars(record).setdefault(name, value)
        return record

    logging.Logger.makeRecord = make_record_with_fields
