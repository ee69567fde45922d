"""What a verb, such as cancel or retry, is given to change a batch of jobs, and how it reports on each."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from relet.errors import NotFound, Refused, UsageError
from relet.formats.ids import id_text
from relet.job.job import TimeLimits
from relet.job.state import State
from relet.operations.matching import JobQuery
from relet.operations.operation import Invocation
from relet.records.jobs import Change
from relet.runtime.clock import Ids
from relet.store.port.admin import DeadLetterFacts
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

MAX_TRANSACTION_CHARS = 2_000_000
"""The maximum size of the copies or backups of jobs that one transaction writes. A cluster accepts at most 8 MB."""


class ChangeRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """A change (`verb`, a key of `VERBS`) and the jobs to select for it. A bulk action stores this as JSON."""

    verb: str
    query: JobQuery
    ids: list[bytes] | None = None
    note: str = ""
    run_at: int | None = None
    priority: int = 0
    grace_us: int = 0
    hold: str = ""
    keys: tuple[str, ...] = ()
    """The ids of the encryption keys held by the process that started the bulk action."""
    decrypts: bool = False
    """Whether the user who started the bulk action was allowed to see decrypted job data.

    Other processes may continue the action. They must filter jobs with the same access as that user, so that they
    select the jobs which the user saw in the preview.
    """
    dependents: bool = False
    step: str = ""
    """The label of the step from which to retry flows."""
    flows: str = ""
    """What a cancel does to flows with steps to undo: "undo", "keep" or "spare". Empty if the caller has not chosen."""
    includes_handlers: bool = False
    """Whether a cancel by filter also reaches the jobs of `on_failure` and `on_cancel`."""
    dead_reason: str | None = None
    """The reason of death by which the caller has selected dead letters."""
    confirmed: bytes | None = None
    """The jobs that the user has confirmed, as `Confirmed.packed`."""


class JobSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The state of a job at the time a bulk action selected it."""

    epoch: int
    priority: int
    run_at: int | None
    copy_id: bytes
    """The id for a copy of this job. A copy is enqueued to run the job again, or to undo its cancellation."""
    provisional: bool = False
    """True until the job has been copied. `copy_id` is only a placeholder until then."""
    letter: DeadLetterFacts | None = None
    """The details of a retried job's permanent failure, saved so that an undo can make it a dead letter again."""
    time_limits: TimeLimits | None = None
    """The job's expiry and deadline before a bulk action postponed it, saved so that an undo can restore them."""


@dataclass
class ChangeRun:
    """One request at work. Either `call` changes the jobs directly and for good, or a bulk action that can be undone."""

    store: Store
    request: ChangeRequest
    by: str
    ids: Ids
    call: Invocation | None = None
    """The direct call. A bulk action has none, because a process without the app may continue it."""
    is_single: bool = False
    """Whether the call is about one job, and raises a refusal instead of reporting it."""
    arguments: Callable[[JobRow], str] | None = None
    """For a direct retry with other arguments, the function that encodes a job's new ones."""
    is_strict: bool = False
    """Whether that retry stops at the first job whose task does not accept them."""
    reached: set[bytes] = field(default_factory=set[bytes])
    """The jobs that a direct cancel with `keep_steps` has reported, including their relatives."""
    newest: dict[tuple[str, str | None], tuple[bytes, bytes]] = field(default_factory=dict[Any, Any])
    """For a direct copy, the sort id and id of the newest selected job with each task and unique key."""

    action_id: bytes = b""
    snapshots: dict[bytes, JobSnapshot] = field(default_factory=dict[bytes, JobSnapshot])
    """A bulk action's snapshot of each job. A verb adds what its undo needs."""
    backups: dict[bytes, str] = field(default_factory=dict[bytes, str])
    """The rows of each job that a bulk action has deleted."""
    blocked: dict[bytes, str] = field(default_factory=dict[bytes, str])
    """The jobs that an undo cannot restore yet, for example because their queue is closed, each with the reason.

    The undo then stops, and tries these jobs again when the user repeats it.
    """
    deferred: set[bytes] = field(default_factory=set[bytes])
    """The jobs to delete in the next transaction, because their backups do not fit into this one."""

    @classmethod
    def direct(cls, call: Invocation, request: ChangeRequest) -> ChangeRun:
        return cls(call.store, request, call.by, call.app.ids, call)

    @property
    def reason(self) -> str:
        """The reason to store with cancelled jobs. A bulk action adds its id, by which it recognizes them."""
        note = self.request.note or ("cancelled with keep_steps" if self.request.flows == "keep" else "")
        return f"{note or 'cancelled'} (bulk action {id_text(self.action_id)})" if self.action_id else note

    def attempt(self, row: JobRow, change: Callable[[JobRow], Change]) -> Change:
        """Change one job by itself, and report a refusal in the result."""
        try:
            return change(row)
        except (Refused, NotFound, UsageError) as error:
            if self.is_single:
                raise
            return refused(row.id, str(error), row.state)


Apply = Callable[[ChangeRun, Sequence[JobRow]], list[Change]]
"""A function that changes jobs, and returns the result for each."""
Check = Callable[[ChangeRun, Sequence[JobRow]], Mapping[bytes, str]]
"""A function that only reads, and returns the jobs to skip, each with the reason."""


def ids_of(rows: Sequence[JobRow]) -> list[bytes]:
    return [row.id for row in rows]


def done(job_id: bytes, did: str, state: State | None) -> Change:
    return Change(id=id_text(job_id), done=True, did=did, state=state and state.value, why="")


def refused(job_id: bytes, why: str, state: State | None) -> Change:
    return Change(id=id_text(job_id), done=False, did="", state=state and state.value, why=why)


def outcome(job_id: bytes, state: State | None, allowed: Sequence[State], did: str, refusal: str) -> Change:
    """Return the result for a job that the store has found in `state`. In `refusal`, `{}` stands for that state."""
    if state in allowed:
        return done(job_id, did, state)
    return refused(job_id, "there is no such job" if state is None else refusal.format(state), state)
