"""The server's side of a job that runs in a remote worker.

The server checks whether the job may start, and applies its time limits and retry policy, just as a Python worker does.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Any, cast
from uuid import UUID

import msgspec
from msgspec import Raw
from msgspec.structs import asdict, replace

from relet.app.tasks.task import AnyTask
from relet.codec import encode
from relet.context import Context
from relet.context.run_info import ParentResult
from relet.errors import PayloadError, UsageError
from relet.formats.envelope import key_of
from relet.formats.textsafe import STACK_CHARS, one_line, storable_text
from relet.job.job import Claim
from relet.job.newer_code import unknown_in_result
from relet.job.outcome import Ended, Outcome, RetryLater, Snooze, success
from relet.job.settlement import RunTiming
from relet.job.state import State
from relet.runtime.clock import SECOND
from relet.store.port.rows import ParentRow
from relet.store.port.values import JobUpdate, JobUsage
from relet.web.remote.protocol import MAX_USAGE_KINDS, RemoteJob, RemoteParent, RunNote, RunReport
from relet.work.cleanup.libraries import RunLibraries
from relet.work.registry import RegisteredTask
from relet.work.runs.attempt import REASON_CHARS, failure, unserialisable_result, verdict
from relet.work.runs.context_backend import RunHost
from relet.work.runs.field_check import FieldCheck
from relet.work.runs.run import NullExecutor, Run

USAGE_ROWS_PER_UPDATE = 2 * MAX_USAGE_KINDS
"""How many row numbers to reserve for each report in which a remote worker sends counters, costs and LLM calls.

Each reported value is stored as a row with a unique number. Report `n` starts at `n * USAGE_ROWS_PER_UPDATE`.
"""

MISSING_KEY_DELAY_S = 5
"""How many seconds a job is postponed if this HTTP server cannot decrypt its arguments.

This happens only with several servers: a remote worker claims the job through a server that has the encryption key, and
then contacts one that does not.
"""

_ARGUMENTS_DECODER = msgspec.json.Decoder(dict[str, Raw])
_NOWHERE = NullExecutor()


class RemoteTask:
    """Data about a remote task that is computed once and reused for all of its runs."""

    def __init__(self, task: AnyTask) -> None:
        self.registered = RegisteredTask(task, RunLibraries())
        self.codec = task._codec
        self.result_label = f"the result of task {task.name!r}"
        self._defaults: dict[str, Raw] = {}
        for name, parameter in task._codec.signature.parameters.items():
            if parameter.default is not parameter.empty and (default := _as_json(parameter.default)) is not None:
                self._defaults[name] = default

    def arguments(self, stored: str) -> tuple[Any, list[str]]:
        """Return the stored arguments plus the task's defaults, and the names of the defaults that were added.

        A remote worker cannot know the defaults. The stored values are passed on as raw JSON, without being decoded.
        """
        if not self._defaults:
            return Raw(stored), []
        passed = _ARGUMENTS_DECODER.decode(stored)
        return self._defaults | passed, [name for name in self._defaults if name not in passed]


class TurnHost:
    """Collects the logs, progress and costs that a remote worker reports in one request.

    A job's `Context` reports to it in place of a local worker. It needs only part of `RunHost`, because the task itself
    runs elsewhere.
    """

    def __init__(self, worker: str, at: int, field_check: FieldCheck) -> None:
        self.worker = worker
        self.field_check = field_check
        self.at = at
        """The store's time at the start of the request."""
        self.notes: list[JobUpdate] = []

    def now(self) -> int:
        return self.at

    def note(self, note: JobUpdate) -> None:
        self.notes.append(note)


class RemoteRun(Run):
    """A job that a remote worker has claimed, as seen during one of the worker's requests."""

    _parent_rows: Sequence[ParentRow] | None = None

    def __init__(self, claim: Claim, task: RemoteTask, session_id: bytes, host: TurnHost) -> None:
        super().__init__(claim, task.registered, session_id, cast("RunHost", host), _NOWHERE)
        self._task = task
        if claim.options is not None:
            # This call is needed only for its side effect, which is to decode the job's options.
            self.admit()
        self.age_us = max(0, host.at - claim.claimed_at)
        """The time since the job was claimed, in microseconds."""

    @property
    def ran(self) -> RunTiming:
        claim = self.claim
        return claim.queue, claim.task, claim.claimed_at - claim.ready_at if claim.ready_at else -1, self.age_us

    def overdue(self, grace_us: int = 0) -> Outcome | None:
        """Return the run's outcome if its timeout or deadline passed at least `grace_us` ago, or else None."""
        left = self.time_left()
        if left is None or self.age_us < left[0] + grace_us:
            return None
        return Outcome(left[1], error=f"ran into its {left[1]}")

    def delivery(self) -> RemoteJob | Outcome:
        """Return the job to send, or the outcome to save if it must not start, for example because it was cancelled."""
        if (key_id := key_of(self.claim.args)) is not None:
            postponed = Snooze(MISSING_KEY_DELAY_S, f"this server cannot decrypt its arguments (key {key_id})")
            return replace(verdict(postponed, self.now()), started=False)
        try:
            return self.admit() or self._check_arguments() or self._to_remote_job()
        except PayloadError as error:  # The result of a job that this job depends on could not be decoded.
            return self.raised(error)

    def _check_arguments(self) -> Outcome | None:
        if (outcome := self._check_input()) is not None:
            return outcome
        try:
            self._task.codec.check_args(self.stored_args)
        except BaseException:  # noqa: BLE001  a user's own types may raise anything
            return self.decode()
        return self._check_parent_results()

    def _load_earlier_results(self) -> Outcome | None:
        """Also load the results of the job's parents, which a task with a context receives together with the job."""
        if self.registered.takes_context and self._parent_rows is None:
            self._parent_rows = self.task.app._stored_parents(self.claim.job_id)
        return super()._load_earlier_results()

    def _check_parent_results(self) -> Outcome | None:
        """Requeue the job for a newer server if only newer code may be able to decode a parent's result."""
        for row in self._parent_rows or ():
            task = self.task.app.tasks.get(row.task or "")
            if task is None or row.state != State.SUCCEEDED:
                continue
            try:
                task._codec.decode_result(row.result or "null")
            except PayloadError:
                if unknown := unknown_in_result(task._codec, row.result or "null", f"the result of {row.task}"):
                    return self._wait_for_newer_code(unknown)
        return None

    def parents(self) -> list[ParentResult]:
        return [self.task.app._decode_parent_result(row) for row in self._parent_rows or ()]

    def _to_remote_job(self) -> RemoteJob:
        claim = self.claim
        left = self.time_left()
        arguments, defaulted = self._task.arguments(self.stored_args)
        return RemoteJob(
            msgspec.convert(claim.job_id, UUID),  # This is faster than UUID(bytes=…).
            claim.epoch,
            claim.task,
            claim.queue,
            arguments,
            claim.counters.attempt + 1,
            None if left is None else max(0, left[0] - self.age_us) / SECOND,
            self.options.visible_tags,
            self.options.headers,
            self.options.trace,
            [_parent(parent) for parent in self.parents()] if self.registered.takes_context else None,
            [*defaulted, *self._task.codec.ignored_fields(self.stored_args)],
        )

    def note(self, note: JobUpdate) -> None:
        # A repeated request may hold other updates than the first, so each amount must keep its own number.
        super().note(note._replace(added=None) if isinstance(note, JobUsage) else note)

    def apply_update(self, note: RunNote) -> None:
        """Record the progress, log line, usage or cost that a remote worker reports for this job. Raises UsageError.

        This calls `ctx.progress`, `ctx.log` and so on, so the same checks and limits apply as for a Python task.
        """
        n = note.n or 0
        ctx = Context(replace(self._build_info(), lines=count(n), entries=count(n * USAGE_ROWS_PER_UPDATE)), self)
        if note.percent is not None:
            ctx.progress(note.percent, note.message)
        if note.log is not None:
            ctx.log(note.log, level=note.level)
        if note.usage is not None:
            ctx.usage(**note.usage)
        if note.cost is not None:
            ctx.cost(note.cost, unit=note.unit)
        if note.llm is not None:
            ctx.llm(**asdict(note.llm))

    def outcome_of_report(self, report: RunReport) -> Outcome:
        """Convert what a remote worker reported about a finished job to an `Outcome`.

        If the report is invalid, only that job fails, and the rest of the request is still processed.
        """
        if report.succeeded:
            return self._outcome_of_result(report.result)
        if report.unknown is not None:
            return self._outcome_of_unknown_argument(report.unknown)
        if report.release or report.aborted:
            return Outcome(Ended.RELEASE, error="given back by its worker")
        try:
            return _failure(report, self.now()) if report.snooze is None else verdict(Snooze(report.snooze), self.now())
        except UsageError as error:
            return _failure(
                RunReport(report.job, report.claim, error=f"{report.error or 'snoozed'} ({error})"), self.now()
            )

    def _outcome_of_unknown_argument(self, path: str) -> Outcome:
        """Requeue the job for a worker with newer code, or fail it permanently if it has waited too long for one."""
        unknown = "the argument " + (one_line(storable_text(path, REASON_CHARS)) or '""')
        if waiting := self._wait_for_newer_code(unknown):
            return waiting
        error = PayloadError(
            f"The remote worker does not know {unknown} of task {self.claim.task!r}, and no worker with newer code "
            "has taken the job. The job keeps its arguments. Update the workers, and then retry it."
        )
        return failure(error, retryable=False, spares=self._breaker_names, defect=True)

    def _outcome_of_result(self, value: Any) -> Outcome:
        codec = self._task.codec
        text = None
        try:
            text = encode(value, self._task.result_label, max_bytes=codec.max_bytes, scalars=isinstance(value, str))
            codec.check_result(text)
        except PayloadError as error:
            error.stored = text
            return unserialisable_result(error)
        except Exception as error:  # noqa: BLE001  decoding calls the user's own classes
            return replace(self.raised(error), retryable=False)
        return success(text)


def _failure(report: RunReport, now: int) -> Outcome:
    error = storable_text(report.error or "failed", REASON_CHARS)
    stack = storable_text(report.stack or "", STACK_CHARS)
    if report.retry is None or isinstance(report.retry, bool):
        return Outcome(Ended.FAILURE, error=error, stack=stack, retryable=report.retry is not False)
    return replace(verdict(RetryLater(report.retry, error), now), stack=stack)


def _parent(parent: ParentResult) -> RemoteParent:
    result = _as_json(parent.result) if parent.succeeded else None
    return RemoteParent(parent.id, parent.task, parent.outcome, result)


def _as_json(value: object) -> Raw | None:
    try:
        return Raw(encode(value, "a value", max_bytes=2**31, sets=True))
    except PayloadError:
        return None
