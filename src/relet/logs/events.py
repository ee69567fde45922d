"""Turn events into log records, with a rate limit that keeps the log readable."""

from __future__ import annotations

import logging
import sys
from collections import Counter
from collections.abc import Generator, Hashable, Mapping
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Any

from relet.formats.redact import redact
from relet.formats.redacted_error import Frame, RedactedError
from relet.formats.textsafe import describe, one_line, str_of
from relet.logs import get_logger
from relet.logs.job_context import JOB_ID_FIELD, TASK_FIELD
from relet.logs.messages import level_of, template_for
from relet.logs.redaction import attach_error
from relet.runtime.clock import SECOND, Clock
from relet.runtime.forksafe import ProcessLock
from relet.runtime.threads import Thread

BURST = 20
"""The maximum number of log lines per second for an event type such as "job failed".

This applies to events that name a job, a process or the like, because their lines differ from each other. Any other
event type is limited to one line per second.
"""
FULL_TRACEBACK_EVERY_US = 600 * SECOND
"""How often the full traceback of a repeating error is logged. In between, the log has a shortened one."""
MAX_CAUSES = 1_000
HANDLER_WAIT_SECONDS = 1

_SUBJECT_FIELDS = frozenset(("job", "slot", "node", "item", "summary"))
"""The log fields that name one specific object, such as a job.

Each kind of log message is normally limited to one line per second. A message with one of these fields may have `BURST`
lines per second, because its lines usually describe different objects.
"""
_FAILURE_EVENTS = frozenset(("job.failed", "job.dead", "step.failed"))
_IMPLIED_FIELDS = frozenset(("ended", "dead_reason", "attempt", "max_attempts", "crashes", "max_crashes"))
"""The event fields that are not appended as `name=value` to the log line of a failure.

The failure's message already mentions them when they matter.
"""
_NEW_CAUSES = "new causes"


class EventLogger:
    """An event callback that writes each event to the log, subject to a rate limit.

    Events beyond the rate limit are only counted, and the count is logged when a later event arrives. An event's
    `stack` field becomes the traceback of its log record.
    """

    def __init__(self, clock: Clock, logger: logging.Logger | None = None) -> None:
        self._logger = logger or get_logger()
        self._clock = clock
        self._lock = ProcessLock()
        self._counts: dict[str, tuple[int, int]] = {}
        """For each event, the latest second in which it occurred, and how often it occurred in that second."""
        self._skipped: Counter[str] = Counter()
        self._causes: dict[Hashable, int] = {}
        """For each distinct error, the time at which its full traceback was last logged, oldest first."""

    def __call__(self, event: str, /, **fields: Any) -> None:
        level = logging.INFO if event == "job.dead" and fields.get("expected") else level_of(event)
        with _errors_reported(event):
            if self._skipped:
                self._report_skipped(final=event == "worker.stopped")
            if self._logger.isEnabledFor(level):
                self._log(level, event, fields)

    def _report_skipped(self, *, final: bool) -> None:
        """Log how many lines of each event type the rate limit suppressed in earlier seconds.

        If `final` is true, include the current second.
        """
        now = self._clock.steady() // SECOND
        with self._lock.here():
            kinds = [kind for kind in self._skipped if final or self._counts[kind][0] < now]
            counts = {kind: self._skipped.pop(kind) for kind in kinds}
        for kind, count in counts.items():
            level = min(level_of(kind), logging.WARNING)
            self._handle("log.skipped", self._make_record(level, "log.skipped", {"kind": kind, "count": count}))

    def _log(self, level: int, event: str, fields: dict[str, Any]) -> None:
        stack = fields.pop("stack", "")
        error = RedactedError(str_of(fields.get("error", "")), stack)
        frames = error.frames
        with self._lock.here():
            # New errors have a separate rate limit, so that a flood of one error cannot keep a new one out of the log.
            is_new = bool(stack or event in _FAILURE_EVENTS) and self._allow_full_traceback(
                _cause_of(event, fields, stack, frames)
            )
            if not is_new and not self._admit(event, BURST if fields.keys() & _SUBJECT_FIELDS else 1):
                self._skipped[event] += 1
                return
        record = self._make_record(level, event, fields)
        if stack:
            attach_error(record, error, None if is_new else _shortened(frames))
        self._handle(event, record)

    def _handle(self, event: str, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING:
            self._handle_in_own_thread(event, record)
        else:
            self._logger.handle(record)

    def _handle_in_own_thread(self, event: str, record: logging.LogRecord) -> None:
        """Pass a log record to the logging handlers in a new thread, and wait briefly for that thread.

        The separate thread has two purposes:
        - A slow handler cannot block the worker.
        - Secrets cannot leak from the worker's call stack, which holds unredacted job arguments and errors. Trackers
          such as Sentry capture the current stack's variables if a record has no exception.
        """
        handle = _errors_reported(event)(self._logger.handle)
        # Not a daemon, so that the process does not exit before a slow handler has finished with the record.
        thread = Thread(target=copy_context().run, args=(handle, record), name="relet-log-record", daemon=False)
        try:
            thread.start()
        except RuntimeError:  # The process has too many threads, or is ending.
            handle(record)
        else:
            thread.join(HANDLER_WAIT_SECONDS)

    def _admit(self, event: str, limit: int) -> bool:
        """Count an event, and return whether the rate limit allows logging it in the current second."""
        now = self._clock.steady() // SECOND
        second, count = self._counts.get(event, (now, 0))
        count = count + 1 if second == now else 1
        self._counts[event] = (now, count)
        return count <= limit

    def _allow_full_traceback(self, cause: Hashable) -> bool:
        """Return whether this error should now be logged with its full traceback. If so, remember the time."""
        now = self._clock.steady()
        logged_at = self._causes.get(cause)
        if logged_at is not None and now - logged_at < FULL_TRACEBACK_EVERY_US:
            return False
        if not self._admit(_NEW_CAUSES, BURST):
            return False
        self._causes.pop(cause, None)
        self._causes[cause] = now
        if len(self._causes) > MAX_CAUSES:
            del self._causes[next(iter(self._causes))]
        return True

    def _make_record(self, level: int, event: str, fields: Mapping[str, Any]) -> logging.LogRecord:
        """Build the log record for an event: its message, followed by the fields that the message does not mention."""
        values = _TemplateValues(fields)
        sentence = template_for(event, fields).format_map(values)
        remaining = values.unused(_IMPLIED_FIELDS if event in _FAILURE_EVENTS else frozenset())
        # Redact before escaping line breaks, or `\npassword=…` would read as "npassword" and not be recognized.
        message = one_line(redact(sentence + format_fields(remaining)))
        extra = {"relet": {"event": event, **fields}, "relet_message": sentence}
        if "job" in fields:
            extra |= {JOB_ID_FIELD: fields["job"], TASK_FIELD: fields.get("task", "")}
        return self._logger.makeRecord(self._logger.name, level, __file__, 0, message, (), None, event, extra)


@contextmanager
def _errors_reported(event: str) -> Generator[None]:
    """Catch and print any exception from a logging handler.

    Otherwise a faulty handler could crash the worker thread that logs, such as the one that renews the lease.
    """
    try:
        yield
    except Exception as error:  # noqa: BLE001  the application's handlers may raise anything
        with suppress(Exception):
            sys.stderr.write(f"relet: the event {event} could not be logged: {redact(describe(error))}\n")


def format_fields(fields: Mapping[str, object]) -> str:
    """Return " job=0192… claim=2" for the fields that have a value."""
    return "".join(
        f" {'claim' if name == 'epoch' else name}={str_of(value)}"
        for name, value in fields.items()
        if value not in ("", None)
    )


def _cause_of(event: str, fields: Mapping[str, Any], stack: str, frames: tuple[Frame, ...]) -> Hashable:
    """Return a key that identifies repeats of the same failure: the same task, exception class and stack frames.

    The exception messages may differ.
    """
    class_name = str_of(fields.get("error", "")).partition(":")[0] if stack else ""
    location = frames or stack.partition("\n")[2]  # A non-Python stack trace lists its frames after the first line.
    return event, fields.get("task"), fields.get("name"), fields.get("ended"), hash((class_name, location))


def _shortened(frames: tuple[Frame, ...]) -> str:
    if not frames:
        return "(repeated traceback omitted)"
    file, line, function = frames[-1]
    return f'File "{file}", line {line}, in {function} (repeated traceback shortened)'


class _TemplateValues:
    """The mapping that fills an event's fields into its log message template, through `str.format_map`.

    It remembers which fields were used, and shows a missing field as "?".
    """

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self._fields = fields
        self._used: set[str] = set()

    def __getitem__(self, name: str) -> Any:
        self._used.add(name)
        return self._fields.get(name, "?")

    def unused(self, implied: frozenset[str]) -> dict[str, Any]:
        """Return the event's fields that the log message does not show yet, to be appended as `name=value`.

        A field is left out if the message template used it, or used another field with the same text. The fields named
        in `implied` are left out too.
        """
        used_texts = [value for name in self._used if isinstance(value := self._fields.get(name), str)]
        return {
            name: value
            for name, value in self._fields.items()
            if name not in self._used and name not in implied and value not in used_texts
        }
