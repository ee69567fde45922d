"""`relet enqueue --file`: enqueue one job for each row of a CSV or JSON Lines file.

All rows are checked before the first is written. They are then written in short transactions, because one long
transaction would block the workers and the application on SQLite.
"""

from __future__ import annotations

import re
import signal
from argparse import Namespace
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, current_thread, main_thread
from typing import Any

from relet.app.new_jobs import build_job_by_name
from relet.cli.admin.argument_file import Row, read_rows
from relet.cli.exits import CommandError, Exit, to_command_error
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.codec import NOTHING_WRITTEN
from relet.errors import OutcomeUnknown, ReletError, UsageError
from relet.formats.textfile import decode_text_file
from relet.job.job import NewJob
from relet.operations.jobs import EnqueueJob, enqueue_options
from relet.operations.operation import Invocation
from relet.records.formatting import plural
from relet.records.jobs import EnqueuedFile
from relet.runtime.clock import SECOND

ROWS_PER_TRANSACTION = 1_000
MAX_REPORTED_ROWS = 10
PROGRESS_INTERVAL_US = SECOND

_ZIP_SIGNATURE = b"PK\x03\x04"
_CALL_POSITION = re.compile(r"^call \d+: ")


class FileEnqueuer:
    """Enqueues the rows of the file that the command line names."""

    def __init__(self, host: CommandHost, args: Namespace, out: Output) -> None:
        self._host = host
        self._app = host.producer()
        self._args = args
        self._out = out
        self._name: str = "stdin" if args.file == "-" else args.file
        self._text = self._read_file()
        self._printed_at = host.clock.steady()

    def _read_file(self) -> str:
        try:
            raw = self._out.stdin.buffer.read() if self._args.file == "-" else Path(self._args.file).read_bytes()
        except OSError as error:
            raise UsageError(f"{self._name} cannot be read: {error.strerror}. Nothing was enqueued.") from None
        if raw.startswith(_ZIP_SIGNATURE):
            raise UsageError(f"{self._name} is a workbook or a zip archive. Nothing was enqueued. Save it as CSV.")
        return decode_text_file(raw, self._name)

    def run(self, call: Invocation, params: EnqueueJob) -> EnqueuedFile:
        """Validate the file's rows, and enqueue a job for each. `params` holds their common arguments and options."""
        jobs = self._build_jobs(params)
        call.audit.done = created = 0
        with _deferred_stop_signals() as stop, self._app._shared_store.through(call.store):
            for start in range(0, len(jobs), ROWS_PER_TRANSACTION):
                chunk = jobs[start : start + ROWS_PER_TRANSACTION]
                first_line = chunk[0][0]
                if stop.is_set():
                    raise _stopped_early(Exit.FORCED, start, first_line, "The command was interrupted.")
                try:
                    written = self._app._enqueue_built_jobs([job for _, job in chunk])
                except ReletError as error:
                    cause = _describe_failed_write(error, first_line, chunk[-1][0])
                    raise _stopped_early(to_command_error(error).status, start, first_line, cause) from error
                created += sum(job.created for job in written)
                call.audit.done = created
                self._show_progress(f"enqueued {start + len(chunk):,} of {len(jobs):,} rows")
        return EnqueuedFile(params.task, len(jobs), created)

    def _build_jobs(self, params: EnqueueJob) -> list[tuple[int, NewJob]]:
        """Build a job from each row, paired with its line number. Raises CommandError, listing the first invalid rows."""
        app = self._app
        task = app.tasks.get(params.task)
        options: Any = enqueue_options(params, app.clock.now())
        if task is not None:
            task.options(**options)  # Report an invalid flag once, instead of for every row.
        jobs: list[tuple[int, NewJob]] = []
        problems: list[str] = []
        for row in read_rows(self._text, task._codec.signature if task else None, self._args.ignore, self._out.info):
            if row.line < self._args.start_line:
                continue
            try:
                arguments = _all_arguments(row, params)
                job = build_job_by_name(
                    task, params.task, arguments, options, app.ids.job, app._hash_key, app.settings.max_payload_bytes
                )
            except UsageError as error:
                problems.append(f"line {row.line}: {str(error).removesuffix(NOTHING_WRITTEN).strip()}")
                if len(problems) == MAX_REPORTED_ROWS:
                    problems.append("Later lines were not checked.")
                    break
                continue
            jobs.append((row.line, job))
            if len(jobs) % ROWS_PER_TRANSACTION == 0:
                self._show_progress(f"checked {len(jobs):,} rows")
        if problems:
            summary = f"{self._name} has invalid rows, so nothing was enqueued"
            raise CommandError(Exit.USAGE, summary, *problems, "Next: correct these lines, and repeat the command")
        return jobs

    def _show_progress(self, text: str) -> None:
        now = self._host.clock.steady()
        if now - self._printed_at >= PROGRESS_INTERVAL_US:
            self._printed_at = now
            self._out.info(text)


def _all_arguments(row: Row, params: EnqueueJob) -> dict[str, Any]:
    if row.problem:
        raise UsageError(row.problem)
    if duplicate_names := row.arguments.keys() & params.args.keys():
        raise UsageError(
            f"The argument {min(duplicate_names)} is in the file, and is also given on the command line. Remove it "
            "from the command line, or skip the file's column with --ignore."
        )
    return {**row.arguments, **params.args}


def _describe_failed_write(error: ReletError, first_line: int, last_line: int) -> str:
    lines = f"Lines {first_line} to {last_line}"
    if isinstance(error, OutcomeUnknown):
        return (
            f"{lines} may or may not have been enqueued, because the store did not confirm the commit. "
            f"If `relet jobs ls` shows their jobs, continue at line {last_line + 1} instead."
        )
    return f"{lines} could not be written: {_CALL_POSITION.sub('', str(error))}"


def _stopped_early(status: Exit, rows_written: int, next_line: int, cause: str) -> CommandError:
    summary = f"stopped before line {next_line}, after enqueueing {plural(rows_written, 'row')}"
    return CommandError(status, summary, cause, f"Next: repeat the command with --start-line {next_line}")


@contextmanager
def _deferred_stop_signals() -> Generator[Event]:
    """Turn the first Ctrl-C or SIGTERM into an event, so that the command can report exactly what it has written."""
    stop = Event()
    numbers = (signal.SIGINT, signal.SIGTERM) if current_thread() is main_thread() else ()
    previous = {number: signal.getsignal(number) for number in numbers}

    def restore() -> None:
        for number, handler in previous.items():
            signal.signal(number, handler)

    def request_stop(*_signal: object) -> None:
        restore()
        stop.set()

    for number in numbers:
        signal.signal(number, request_stop)
    try:
        yield stop
    finally:
        restore()
