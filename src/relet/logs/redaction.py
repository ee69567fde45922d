"""The logging filter that hides secrets in a log record.

It is installed on Relet's loggers and not on a handler, so the application's own handlers get redacted records too.
"""

from __future__ import annotations

from logging import LogRecord
from typing import Any

from relet.formats.redact import RedactedError, redact
from relet.formats.textsafe import str_of


def redact_record(record: LogRecord) -> bool:
    """Redact a log record in place: its message, its exception and its Relet event fields.

    This is a logging filter that always returns True, so no record is dropped.
    """
    attributes = vars(record)
    try:
        record.msg = redact(record.getMessage())
    # The log arguments do not match the format string. Logging must not raise for that.
    except (TypeError, ValueError, KeyError):
        record.msg = redact(str_of(record.msg))
    record.args = ()
    if "relet_message" in attributes:
        attributes["relet_message"] = redact(attributes["relet_message"])
        attributes["relet"] = {name: _redact_field(value) for name, value in attributes["relet"].items()}
    # Skip a record that has `exc_text`. That means that `attach_error` has already given it a redacted exception.
    if record.exc_info and record.exc_info[1] is not None and record.exc_text is None:
        attach_error(record, RedactedError.of(record.exc_info[1]))
    return True


def attach_error(record: LogRecord, error: RedactedError, text: str | None = None) -> None:
    """Give a record the traceback of an error: as `exc_info` for error trackers, and as `exc_text` for formatters.

    If `text` is given, formatters print it instead of the traceback.
    """
    exception = error.exception()
    record.exc_info = (type(exception), exception, exception.__traceback__)
    record.exc_text = error.traceback if text is None else redact(text)


def _redact_field(value: Any) -> Any:
    return redact(str(value)) if isinstance(value, str | BaseException) else value
