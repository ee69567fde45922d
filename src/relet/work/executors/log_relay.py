"""Forward log records from child processes to the worker, so that they reach the worker's log handlers."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from operator import call

from relet.context.context import Running, enter
from relet.logs.output import is_own_record
from relet.store.connections.current import unless_replayed
from relet.work.executors.child_protocol import LogMessage

_STANDARD_ATTRIBUTES = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class RelayHandler(logging.Handler):
    """A root log handler in a child process that sends records to the worker.

    It is not installed if the task's module has set up a root handler of its own.
    """

    def __init__(self) -> None:
        super().__init__()
        self.send: Callable[[LogMessage], None] = lambda _line: None
        """Sends a record to the worker. Records are dropped until the child has set this."""
        self._fallback: logging.Handler | None = None

    def attach(self, level: int) -> None:
        """Install this handler unless the root logger has another one, and apply the worker's log level."""
        root = logging.root
        if not root.handlers:
            root.addHandler(self)
        if self in root.handlers and root.level != level:  # Setting the level visits every logger.
            root.setLevel(level)

    def use_stderr(self) -> None:
        """Write to standard error from now on, because a process forked by a job has no socket to the worker."""
        self._fallback = logging.StreamHandler()

    def emit(self, record: logging.LogRecord) -> None:
        """Send the record to the worker. Errors are ignored, so that logging cannot fail the job."""
        if self._fallback is not None:
            self._fallback.handle(record)
            return
        with suppress(Exception):
            (call if is_own_record(record) else unless_replayed)(partial(self._send_quietly, _to_message(record)))

    def _send_quietly(self, line: LogMessage) -> None:
        with suppress(Exception):
            self.send(line)


def _to_message(record: logging.LogRecord) -> LogMessage:
    extra = {name: str(value) for name, value in vars(record).items() if name not in _STANDARD_ATTRIBUTES}
    stack = record.exc_text or (logging.Formatter().formatException(record.exc_info) if record.exc_info else None)
    return LogMessage(
        logger=record.name,
        level=record.levelno,
        text=record.getMessage(),
        at=record.created,
        path=record.pathname,
        line=record.lineno,
        function=record.funcName,
        stack=stack,
        facts=extra,
        first_unhandled=_first_unhandled(record.name).name,
    )


def _first_unhandled(name: str) -> logging.Logger:
    """Return the logger above the last one that has written the record in this process, apart from the root."""
    logger = unhandled = logging.getLogger(name)  # noqa: TID251  this is the application's logger
    while logger.parent is not None:
        if any(not isinstance(handler, logging.NullHandler) for handler in logger.handlers):
            unhandled = logger.parent
        logger = logger.parent
    return unhandled


class RelayedRecord(logging.LogRecord):
    """A log record that was created in a child process and is logged again in the worker."""


def relay(line: LogMessage, run: Running | None) -> None:
    """Log a record from a child process, as if the task were running in the worker's process."""
    Context().run(_log, line, run)


def _log(line: LogMessage, run: Running | None) -> None:
    if run is not None:
        enter(run)
    record = RelayedRecord(line.logger, line.level, line.path, line.line, line.text, None, None, line.function)
    record.exc_text = line.stack
    record.created, record.msecs = line.at, line.at % 1 * 1000
    vars(record).update(line.facts)
    logger = logging.getLogger(line.logger)  # noqa: TID251  this is the application's logger
    if logger.isEnabledFor(line.level) and logger.filter(record):
        logging.getLogger(line.first_unhandled).callHandlers(record)  # noqa: TID251  the same
