"""The store's protocols and types for flows (tasks whose steps are stored): steps, child jobs and events."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

import msgspec

from relet.job.job import NewBatch, NewJob
from relet.job.state import State
from relet.job.steps import StepKey, StepRow

RecordKey = tuple[bytes, int, str, str]
"""Identifies one write of a flow step: (job id, how many times the job has been claimed, step name, step key)."""


class WriteMode(StrEnum):
    """The ways in which a write can change the stored row of a flow step."""

    SAVE = "save"
    """Write the flow step's row, unless the step is already stored as done or failed."""
    SHOW = "show"
    """Write the step's row only so that operators can see it.

    The flow continues without waiting for this write, and a later write may replace it.
    """
    BLAME = "blame"
    """Mark this failed step as the cause of the flow's failure, so that retrying the flow runs the step again."""
    REFUSE = "refuse"
    """Reject an event whose value is invalid, so that the flow goes on waiting for the next event."""
    FENCE = "fence"
    """Save no step. Only check that the worker still owns the flow's job, and apply any changes to the job itself."""
    NUMBER = "number"
    """Update only a finished step's `result_no`, which records in what order the flow received its steps' results."""
    START = "start"
    """Enqueue one job, and save its id as the flow step's result. Only `record_steps` accepts this mode."""
    ABANDON = "abandon"
    """Delete an unfinished step, because the flow's code has cancelled the branch that waited for the step.

    The step is a wait, a sleep, or a child job that has not started. Such a job is cancelled. Only `record_steps`
    accepts this mode, and one call cannot mix it with other modes.
    """


class StepRecord(msgspec.Struct, frozen=True, gc=False):
    """A worker's request to save one step of a flow.

    It is ignored if the worker no longer owns the flow's job. Sending it twice is harmless.
    """

    epoch: int
    row: StepRow
    writing: WriteMode = WriteMode.SAVE
    delay_us: int | None = None
    """The delay after which the step is due, counted from the store's current time."""
    first: bool = False
    """True if this may be the job's first stored step.

    The store must then also mark the job as a flow (a job with steps).
    """
    resets: bool = False
    """True if the flow has made progress.

    The job's counts of failed attempts, crashes and suspected crashes are then reset.
    """
    undo_id: bytes | None = None
    """The id for the job that would roll back the flow's completed steps. Ignored if the flow has such a job."""
    undo_options: str | None = None
    needs_current_workers: bool = False
    """True if older versions of Relet would misread the flow from now on, so that their workers must not claim it."""
    previous_key: str | None = None
    """If this step waits for the next event in a series (a mailbox), the key of the step that got the previous one."""
    reset_name: str | None = None
    """The name of the old step that this waiting step replaces, if an operator has retried the flow from a chosen step.

    The new step receives only the events that were emitted after that retry.
    """
    progress: tuple[float, str] | None = None
    """The percentage and the message to show while the flow waits."""
    shares_events: bool = False
    """True if the child job that this step enqueues can receive the same events as its parent flow."""
    max_attempts: int = 0
    """The step's maximum number of attempts, set when an attempt has failed. It is only logged, and is not stored."""

    @property
    def key(self) -> RecordKey:
        """The tuple that identifies this write of a flow step: (job id, times the job was claimed, step name, step
        key).
        """
        row = self.row
        return row.job_id, self.epoch, row.name, row.key


class Recorded(msgspec.Struct, frozen=True, gc=False):
    """The store's reply to a request to write a flow step."""

    row: StepRow | None = None
    """The flow step as it is now stored, or None if nothing was written because the worker no longer owns the job.

    For a step that has returned a value, `ended_at` may be missing.
    """
    now: int = 0
    cancel: str | None = None
    """The reason, if cancellation of the job has been requested."""


class FlowRow(NamedTuple):
    """A flow, that is, a job whose steps are stored."""

    job_id: bytes
    task: str
    queue: str
    state: State
    created_at: int
    round: int
    """The number of the flow's current iteration, starting at 1.

    The number increases when the flow restarts itself with `flow.again`, or is retried after its steps were rolled
    back.
    """
    undo_id: bytes | None
    """The id of the job that would roll back the flow's completed steps. It stays idle unless that is needed.

    It covers only the steps since the flow last started over, and is deleted when the flow succeeds.
    """
    undo_state: State | None
    """The state of the job that rolls back the flow's steps. `waiting` means that no rollback was triggered."""
    undoes: bytes | None
    """If this job rolls back the completed steps of a flow, the id of that flow."""
    released: bool
    """True if the flow is in the dead letters and the job that undoes its steps has been allowed to run."""
    abandoned: bool = False
    """True if the flow's rollback may be incomplete, because the job that performs it was cancelled or deleted."""
    round_at: int | None = None
    """The time at which the flow last restarted itself with `flow.again`, or None if it never has."""
    was_reset: bool = False
    """True if an operator has retried the flow from a chosen step since the flow last started over."""


class NextRound(NamedTuple):
    """The data that a flow carries into its next iteration when it restarts itself with `flow.again`."""

    args: str
    """The new arguments as JSON."""
    received: Sequence[StepKey]
    """For each event name, the step that received the last such event before the flow restarted itself."""
    mailboxes: Sequence[str]
    """The step names of the event streams (mailboxes) that the flow read from before restarting itself."""


class EventHorizon(NamedTuple):
    """The point before which events may be deleted, given both as an event number and as a time.

    No unfinished or dead job can still receive an event from before that point.
    """

    event_mark: int
    since_at: int


class FlowFilter(msgspec.Struct, frozen=True):
    """The conditions and page bounds for listing flows."""

    task: str = ""
    waiting_for: str = ""
    """Only list flows that wait for an event with this name. `*` matches any text."""
    finished: bool = False
    """Whether to include flows that succeeded or were cancelled. Dead flows are always listed."""
    before: bytes | None = None
    limit: int = 50


class NewEvent(NamedTuple):
    """An event to emit. The caller generates the id, so that a repeated write does not create a second event."""

    id: bytes
    name: str
    value: str
    """The event's value as JSON."""
    by: str


class FlowPort(Protocol):
    """Store methods for flows (tasks whose steps are stored).

    Most steps are not written through these methods but by `Store.turn`, in the transaction that also writes the
    outcomes of runs and claims jobs.
    """

    def record_steps(
        self,
        session_id: bytes,
        records: Sequence[StepRecord],
        jobs: Sequence[NewJob] = (),
        batches: Sequence[NewBatch] = (),
    ) -> list[Recorded]:
        """Save steps of one running flow and enqueue its new child jobs, in one transaction.

        Nothing is written if the worker no longer owns the flow's job. Raises the same errors as `enqueue`, with one
        exception. The queues of the flow and of its parent flows accept the jobs even while closed, unless a spending
        budget has closed them.
        """
        ...

    def emit(self, event: NewEvent) -> int:
        """Store an event, deliver it to the flows that wait for it, and wake them.

        Returns the number of waiting flow steps that received the event.

        Inside a transaction from `Store.begin` or `Store.begin_effects`, the event is only stored, and `deliver`
        delivers it later. The result is then the number of steps that are currently waiting for it.
        """
        ...

    def deliver(self, limit: int) -> int:
        """Deliver emitted events and the outcomes of finished child jobs to the flows that wait for them, and wake
        those flows.

        Returns the amount of work found. If that reaches `limit`, there may be more.
        """
        ...

    def undo_dead(self, job_id: bytes, by: str) -> bytes | None:
        """Start rolling back the steps of a dead flow, and return the id of the job that does so.

        Returns None if the flow is not in the dead letters. Raises Refused if the flow has no rollback job that is
        waiting to be started, and UniqueConflict if another job has the flow's unique key.
        """
        ...

    def retry_flow_from(self, job_id: bytes, step: str, by: str, *, dry_run: bool = False) -> list[StepRow] | None:
        """Retry a dead flow from the step labelled `step`, so that this step and all later ones run again.

        Steps are ordered by when the flow first requested them. Returns the steps that were reset, or None if the job
        is not in the dead letters. Raises NotFound if the flow has no such step, Refused if a step cannot be reset, and
        UniqueConflict as `retry_dead` does.
        """
        ...

    def skip_step(self, job_id: bytes, step: str, by: str) -> StepRow:
        """End a flow's sleep or timed wait early, and wake the flow. Return the step as it was before the change.

        `step` is the step's label. Raises NotFound if the flow has no such step, and Refused if the step is not an
        unfinished sleep or wait with a timeout.
        """
        ...

    def keep_earliest_event(self, session_id: bytes, record: StepRecord, rows: Sequence[StepRow]) -> Recorded:
        """Decide which event came first when a flow waits for one of several (`flow.first`), and return that event's
        step.

        If the worker passes that step as done in `rows`, the choice becomes final and the other steps are deleted.
        Nothing is written unless the worker still owns the flow's job, which `record` identifies.
        """
        ...

    def begin_round(self, session_id: bytes, record: StepRecord, next_round: NextRound) -> Recorded:
        """Start the next iteration of a flow that has called `flow.again`. The current one counts as a success.

        The job stays running. Nothing is written unless the worker still owns the job. Raises UsageError if a child job
        of the current iteration is unfinished.
        """
        ...

    def has_old_events(self, older_us: int) -> bool:
        """Return whether any event is older than `older_us`."""
        ...

    def mark_plain_dead(self, plain_tasks: Collection[str], after: bytes, limit: int) -> bytes | None:
        """Mark dead jobs that are not flows, so that old events are no longer kept in case those jobs are retried.

        `plain_tasks` are the tasks that are known not to be flows. One call handles one page of dead letters. Returns
        the cursor for the next page, or None after the last page.
        """
        ...

    def event_horizon(self) -> EventHorizon:
        """Return the cutoff before which no job needs events any more. This reads every unfinished and dead job."""
        ...

    def prune_events(self, older_us: int, limit: int, horizon: EventHorizon | None = None) -> int:
        """Delete events that are older than `older_us` and that no job needs any more. Return the number deleted.

        `horizon` is the cutoff from `event_horizon`, by default the current one. An event is kept while it is unread in
        a flow's mailbox.
        """
        ...

    def sweep_flows(self, after: bytes, limit: int) -> bytes | None:
        """Clean up one page of flows after workers with an older version of Relet (schema version 17).

        Those workers leave three things undone: deleting the steps of deleted jobs, passing the outcomes of finished
        child jobs to their flows, and recording that a flow's rollback job was cancelled. Returns the cursor for the
        next page, or None after the last page.
        """
        ...


class FlowInsights(Protocol):
    """Read-only queries for flows and their steps."""

    def flow(self, job_id: bytes) -> FlowRow | None:
        """Return the flow with this job id, or None if the job has no stored steps.

        A job that undoes a flow is returned too.
        """
        ...

    def undo_ahead_of(self, job_id: bytes, task: str, key: str) -> bytes | None:
        """Return the job that is still rolling back an earlier flow with this unique key. The new flow must wait for
        it.
        """
        ...

    def unfinished_descendant(self, flow_id: bytes, undo_id: bytes) -> bytes | None:
        """Return a job that must end before this flow can be rolled back, or None.

        That is an unfinished child job, or the unfinished rollback of a child flow at any depth.
        """
        ...

    def flows(self, wanted: FlowFilter) -> list[FlowRow]:
        """Return a page of flows, newest first. The jobs that undo flows are not included."""
        ...

    def steps(self, job_id: bytes, *, only_open: bool = False) -> list[StepRow]:
        """Return all stored steps of a flow, in the order in which the flow requested them.

        Steps from earlier rounds (before the flow was undone and retried) are included.
        """
        ...

    def open_steps(self, job_ids: Sequence[bytes]) -> dict[bytes, list[StepRow]]:
        """Return the unfinished steps of each of these flows, in order. They are read in one transaction."""
        ...

    def step_generations(self, job_id: bytes, round_: int) -> dict[StepKey, int]:
        """Return how often each step of a flow had already succeeded before an operator reset it to run again.

        Only steps in the flow's iteration `round_` are counted.
        """
        ...

    def steps_named(self, job_id: bytes, round_: int, keys: Sequence[StepKey]) -> list[StepRow]:
        """Return the stored steps of a flow that have these keys and belong to its iteration `round_`.

        A new iteration begins when the flow restarts itself with `flow.again`, or is retried after a rollback.
        """
        ...
