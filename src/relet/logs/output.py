"""Format log lines, and write them without ever blocking the thread that logs.

Lines wait in a bounded queue for a background thread, so that a full pipe or a closed terminal cannot delay the renewal of a
lease. Lines that do not fit are dropped, and their number is logged later.

There are two formats: `pretty` for reading, and `json` for programs. Both redact secrets from every record. Relet's
loggers already do so, but the application's own loggers do not.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from io import TextIOWrapper
from operator import call
from typing import Any, Generic, Protocol, TextIO, TypeVar, cast

from relet.formats.redact import redact, redact_traceback
from relet.formats.textsafe import one_line, str_of
from relet.logs import get_logger
from relet.logs.events import format_fields
from relet.logs.job_context import JOB_ID_FIELD, TASK_FIELD
from relet.runtime.threads import Thread

MAX_QUEUED_LINES = 10_000

Line = TypeVar("Line")

Gate = Callable[[Callable[[], object]], object]
"""A wrapper that gets a function which writes one log line, and may call, delay or skip it."""


class TextOutput(Protocol):
    """The methods of a text stream that `LineHandler` uses."""

    def write(self, text: str, /) -> object: ...
    def flush(self) -> None: ...


def set_up(
    stream: TextIO,
    *,
    form: str,
    level: str,
    level_is_default: bool = False,
    context: JobContext = dict[str, object],
    gate: Gate = call,
    colour: bool = False,
    root: logging.Logger | None = None,
) -> logging.Handler | None:
    """Send this process's log lines to `stream`, and return the handler. The caller must close the handler at the end.

    Returns None if the application has set up logging itself.

    - `form`: "pretty" or "json".
    - `root`: the logger that gets the handler, by default the root logger.
    - `level_is_default`: if True, keep any level that the application has set on the logger `relet`.
    - `gate`: a wrapper that may delay or skip the writing of each line from the application's own loggers.
    """
    root = root or logging.root
    logger = get_logger()
    if not level_is_default or logger.level == logging.NOTSET:
        logger.setLevel(level.upper())
    enable_own_loggers()
    if root.handlers:
        return None
    formatter = JsonFormatter(context) if form == "json" else PrettyFormatter(context, colour=colour)
    handler = LineHandler(stream, formatter, gate)
    root.addHandler(handler)
    root.setLevel(level.upper())
    return handler


def enable_own_loggers() -> None:
    """Re-enable Relet's loggers.

    By default, `dictConfig` disables all existing loggers, which would hide every failure.
    """
    for name, logger in logging.root.manager.loggerDict.copy().items():
        if name.partition(".")[0] == "relet" and isinstance(logger, logging.Logger):
            logger.disabled = False


def is_own_record(record: logging.LogRecord) -> bool:
    """Return whether one of Relet's loggers created this record."""
    return record.name.partition(".")[0] == "relet"


def print_at_once() -> None:
    """Make stdout line-buffered even if it is a file or a pipe, so that a killed process loses no output."""
    out: object = sys.stdout
    if isinstance(out, TextIOWrapper):
        cast("TextIOWrapper[Any]", out).reconfigure(line_buffering=True)


class LineWriter(Generic[Line]):
    """A bounded queue of lines, and the thread that writes them.

    The `write` callback receives all queued lines and the number of lines that were dropped. If it raises OSError or
    ValueError, the output is assumed to be closed, and nothing more is written.
    """

    def __init__(self, write: Callable[[list[Line], int], None]) -> None:
        self._write = write
        self._lines: deque[Line] = deque()
        self._dropped = 0
        self._wake = threading.Condition()
        self._closing = False
        self._thread = Thread(target=self._run, name="relet-log", daemon=True)
        self._thread.start()

    def add(self, line: Line) -> None:
        """Queue a line for writing, or count it as dropped if the queue is full. Never blocks on the output."""
        with self._wake:
            if len(self._lines) < MAX_QUEUED_LINES:
                self._lines.append(line)
            else:
                self._dropped += 1
            self._wake.notify()

    def close(self) -> None:
        """Write the remaining queued lines.

        Waits for one second at most, because the output may be a pipe that is no longer read.
        """
        with self._wake:
            self._closing = True
            self._wake.notify()
        self._thread.join(timeout=1)

    def _run(self) -> None:
        with suppress(OSError, ValueError):  # The log stream is closed, so there is nowhere to report this error.
            while batch := self._next_batch():
                self._write(*batch)

    def _next_batch(self) -> tuple[list[Line], int] | None:
        """Wait for a line, then return all queued lines and the number of dropped ones. Returns None after `close`."""
        with self._wake:
            while not self._lines and not self._closing:
                self._wake.wait()
            batch = (list(self._lines), self._dropped)
            self._lines.clear()
            self._dropped = 0
        return batch if batch[0] else None


class LineHandler(logging.Handler):
    """Formats records in the calling thread, and writes them to `stream` in a background thread."""

    def __init__(self, stream: TextOutput, formatter: logging.Formatter, gate: Gate = call) -> None:
        super().__init__()
        self._gate = gate
        self.setFormatter(formatter)
        self._stream = stream
        self._lines = LineWriter[str](self._write)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self.format(record)
        except Exception:  # noqa: BLE001  a record that cannot be formatted must not fail the code that logs it
            line = f"a log record of {record.name} could not be formatted: {record.pathname}, line {record.lineno}"
        (call if is_own_record(record) else self._gate)(partial(self._lines.add, line))

    def close(self) -> None:
        """Write the queued lines, for one second at most."""
        self._lines.close()
        super().close()

    def _write(self, lines: list[str], dropped: int) -> None:
        notice = [f"{dropped} log lines were dropped because the log was read too slowly"] if dropped else []
        self._stream.write("\n".join([*lines, *notice]) + "\n")
        self._stream.flush()


# ── The formats ───────────────────────────────────────────────────────────────────────────────────────────────────────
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
    """Return the fields to print with a record, from the running job, the record's `extra` values and its event."""
    extra = {name: value for name, value in vars(record).items() if name not in _NOT_FIELDS}
    return {**context(), **extra, **getattr(record, "relet", {})}


def _traceback_lines(formatter: logging.Formatter, record: logging.LogRecord) -> list[str]:
    text = record.exc_text or (formatter.formatException(record.exc_info) if record.exc_info else "")
    return [one_line(line) for line in redact_traceback(text).splitlines()]


def _safe(text: str) -> str:
    return one_line(redact(text))
