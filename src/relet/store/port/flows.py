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
    """Write the step's row for display only.

    The flow does not wait for the write, and a later write may supersede it.
    """
    BLAME = "blame"
    """Mark this failed step as the cause of the flow's failure, so that retrying the flow runs the step again."""
    REFUSE = "refuse"
    """Reject the event that a waiting flow has received, because its value is invalid, and wait for the next event."""
    FENCE = "fence"
    """Check the fence and update the flow's job, but write no row."""
    NUMBER = "number"
    """Store the `result_no` of a finished record, and change nothing else."""
    START = "start"
    """Enqueue one job, and save the record with that job's id as its value. Only `record_steps` accepts this mode."""
    ABANDON = "abandon"
    """Delete an open wait or sleep, or cancel a child job that has not started and delete its record.

    The flow's code has cancelled the branch that waited for it. Only `record_steps` accepts this mode, and then all its
    records must have it.
    """


class StepRecord(msgspec.Struct, frozen=True, gc=False):
    """A request to store a flow step, which applies only if the worker still holds the job.

    Writing it twice is harmless.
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
    """The id for a new undo job (the job that would undo the flow's steps). Ignored if the flow already has one."""
    undo_options: str | None = None
    needs_current_workers: bool = False
    """True if older versions of Relet would misread the flow from now on, so that their workers must not claim it."""
    previous_key: str | None = None
    """For a new record of a mailbox, the key of the record that has received the previous event."""
    reset_name: str | None = None
    """For a new wait, the name of the reset record that it replaces. The wait hears only events since that reset."""
    progress: tuple[float, str] | None = None
    """The percentage and the message to show while the flow waits."""
    shares_events: bool = False
    """True if the new child job of this record receives the events that reach its flow."""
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
    """The flow step as it is now stored, or None if nothing was written because the worker no longer holds the job.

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
    """The flow's current round, starting at 1.

    A new round begins when the flow is retried after its steps were undone, or calls `flow.again`.
    """
    undo_id: bytes | None
    """The id of the job that is prepared to undo the flow's steps if needed. That job is deleted when the flow
    succeeds.

    The job covers only the current round, that is, the steps run since the flow was last undone and retried.
    """
    undo_state: State | None
    """The state of the job that would undo the flow's steps. `waiting` means that the undo has not been triggered."""
    undoes: bytes | None
    """If this row describes an undo job, the id of the flow that it undoes."""
    released: bool
    """True if the flow is in the dead letters and the job that undoes its steps has been allowed to run."""
    abandoned: bool = False
    """True if the undo job was cancelled or deleted before it succeeded, so some steps may not have been undone."""
    round_at: int | None = None
    """The time of the flow's latest call of `flow.again`, or None if it has made none."""
    was_reset: bool = False
    """True if a retry from a chosen step has reset records of the current round."""


class NextRound(NamedTuple):
    """What a flow that calls `flow.again` passes on to its next round."""

    args: str
    """The new arguments as JSON."""
    received: Sequence[StepKey]
    """For each name, the last wait whose result the flow's code has received in the ending round."""
    mailboxes: Sequence[str]
    """The record names of the mailboxes that the ending round has read from."""


class EventHorizon(NamedTuple):
    """The point up to which events reach no unfinished or dead job, as an event number and as a time."""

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
        """Store steps of one running flow and enqueue these child jobs, in one transaction.

        Nothing is written if the worker session no longer holds the flow's job. Raises the same errors as `enqueue`,
        except that the queues of the flow and its ancestors admit the jobs unless a budget has closed them.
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
        """Start undoing the steps of a flow that is in the dead letters, and return the id of the job that undoes them.

        Returns None if the flow is not in the dead letters. Raises Refused if it has no undo job waiting to be started,
        and UniqueConflict if another job holds its unique key.
        """
        ...

    def retry_flow_from(self, job_id: bytes, step: str, by: str, *, dry_run: bool = False) -> list[StepRow] | None:
        """Retry a dead flow, after resetting the record with this label and all that were first asked for after it.

        Returns those records, or None if the job is not in the dead letters. Raises NotFound if the flow has no such
        step, Refused if a record cannot be reset, and UniqueConflict as `retry_dead` does.
        """
        ...

    def skip_step(self, job_id: bytes, step: str, by: str) -> StepRow:
        """Make the open sleep or wait with this label due now, wake its flow, and return the step's earlier row.

        Raises NotFound if the flow has no such step, and Refused if it is not an open sleep or wait with a timeout.
        """
        ...

    def keep_earliest_event(self, session_id: bytes, record: StepRecord, rows: Sequence[StepRow]) -> Recorded:
        """Decide a `flow.first` under the fence of `record`, and return the one of its waits that has the earliest event.

        If `rows` shows that wait as done, it is marked as the winner and the others are deleted.
        """
        ...

    def begin_round(self, session_id: bytes, record: StepRecord, next_round: NextRound) -> Recorded:
        """End the round of `record` as a success and start the next one, under the fence. The job stays running.

        Raises UsageError if a child job of the round is unfinished.
        """
        ...

    def has_old_events(self, older_us: int) -> bool:
        """Return whether any event is older than `older_us`."""
        ...

    def mark_plain_dead(self, plain_tasks: Collection[str], after: bytes, limit: int) -> bytes | None:
        """In one page of dead letters, mark those of these tasks as not being flows, so that they keep no events.

        Returns the cursor for the next page, or None after the last page.
        """
        ...

    def event_horizon(self) -> EventHorizon:
        """Return the point up to which no job can ask for events. This reads every unfinished and dead job."""
        ...

    def prune_events(self, older_us: int, limit: int, horizon: EventHorizon | None = None) -> int:
        """Delete the events that are older than `older_us` and behind the horizon, and return the number deleted.

        `horizon` defaults to the current one. An event that a mailbox has not read is kept.
        """
        ...

    def sweep_flows(self, after: bytes, limit: int) -> bytes | None:
        """For one page of flows, do the cleanup that workers with an older version of Relet (schema version 17) omit.

        Deletes the stored steps of deleted jobs, passes the outcomes of finished child jobs to their flows, and records
        cancelled undo jobs. Returns the cursor for the next page, or None after the last page.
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
        """Return the undo job that this new flow must wait for, because it has inherited the same unique key."""
        ...

    def unfinished_descendant(self, flow_id: bytes, undo_id: bytes) -> bytes | None:
        """Return a child job of a flow that is being undone, or an undo job below it, that has not ended yet."""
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
        """Return, for each record of this round that has been reset, how often it had succeeded before a reset."""
        ...

    def steps_named(self, job_id: bytes, round_: int, keys: Sequence[StepKey]) -> list[StepRow]:
        """Return a flow's stored steps that have these step keys and belong to the round `round_`.

        A flow starts a new round each time that it is retried after its steps were undone.
        """
        ...
