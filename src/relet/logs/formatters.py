"""The two log formats: `pretty` for reading, and `json` for programs.

Both formats redact secrets from every record. Relet's loggers already do so, but the application's own loggers do not.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime

from relet.formats.redact import redact
from relet.formats.redacted_error import redact_traceback
from relet.formats.textsafe import one_line, str_of
from relet.logs.events import format_fields
from relet.logs.job_context import JOB_ID_FIELD, TASK_FIELD

JobContext = Callable[[], Mapping[str, object]]
"""A function that returns the job, attempt and worker of the currently running code, to add to its log lines."""

_OWN_ATTRIBUTES = {"relet", "relet_message", JOB_ID_FIELD, TASK_FIELD}
_NOT_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"} | _OWN_ATTRIBUTES
_COLOURS = {
    logging.DEBUG: "2",
    logging.INFO: "36",
    logging.WARNING: "33",
    logging.ERROR: "31",
    logging.CRITICAL: "31;1",
}


class PrettyFormatter(logging.Formatter):
    """Formats a record as `12:04:36.204 INFO shop.pay succeeded in 17ms job=0192… claim=1`.

    A traceback follows on indented lines, so that the text of an error cannot be mistaken for a separate log line.
    """

    def __init__(self, context: JobContext, *, colour: bool) -> None:
        super().__init__()
        self._context = context
        self._colour = colour

    def format(self, record: logging.LogRecord) -> str:
        # Do not print these fields of a Relet event again, because the log message already contains them.
        event_fields = getattr(record, "relet", {})
        fields = {name: value for name, value in _fields_of(record, self._context).items() if name not in event_fields}
        fields.pop("event", None)
        message = record.getMessage() if event_fields else f"{record.name}: {record.getMessage()}"
        line = f"{self._prefix(record)} {self._level(record)} {_safe(message + format_fields(fields))}"
        return "\n    ".join([line, *_traceback_lines(self, record)])

    def _prefix(self, record: logging.LogRecord) -> str:
        return f"{self.formatTime(record, '%H:%M:%S')}.{int(record.msecs):03d}"

    def _level(self, record: logging.LogRecord) -> str:
        text = f"{record.levelname:<8}"
        return f"\x1b[{_COLOURS.get(record.levelno, '0')}m{text}\x1b[0m" if self._colour else text


class WorkerFormatter(PrettyFormatter):
    """Starts each line with the worker's name instead of the time, for a shared file that adds the time itself."""

    def __init__(self, context: JobContext, worker: str) -> None:
        super().__init__(context, colour=False)
        self._worker = one_line(worker)

    def _prefix(self, record: logging.LogRecord) -> str:  # noqa: ARG002  the base class uses it
        return self._worker


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object: `at`, `level`, `logger`, `message`, the fields, and the traceback as `stack`."""

    def __init__(self, context: JobContext) -> None:
        super().__init__()
        self._context = context

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "at": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": _safe(getattr(record, "relet_message", None) or record.getMessage()),
        }
        for name, value in _fields_of(record, self._context).items():
            shown = value if isinstance(value, int | float | None) else _safe(str_of(value))
            line.setdefault("claim" if name == "epoch" else name, shown)
        if lines := _traceback_lines(self, record):
            line["stack"] = "\n".join(lines)
        return json.dumps(line, ensure_ascii=False)


def _fields_of(record: logging.LogRecord, context: JobContext) -> dict[str, object]:
    """Return the fields to print with a log record.

    They come from three places: the running job, the record's `extra` values, and the Relet event that the record
    reports.
    """
    extra = {name: value for name, value in vars(record).items() if name not in _NOT_FIELDS}
    return {**context(), **extra, **getattr(record, "relet", {})}


def _traceback_lines(formatter: logging.Formatter, record: logging.LogRecord) -> list[str]:
    text = record.exc_text or (formatter.formatException(record.exc_info) if record.exc_info else "")
    return [one_line(line) for line in redact_traceback(text).splitlines()]


def _safe(text: str) -> str:
    return one_line(redact(text))
