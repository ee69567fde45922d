"""Flows and their steps, as they are shown."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from relet.job.moment import from_at
from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState
from relet.job.why.flows import waiting_for
from relet.records.record import Record, value_of
from relet.records.shown import Said, Value
from relet.store.port.flows import FlowRow

UNFOLDED = 10
"""More jobs of one `run_all` are drawn as one row."""


class StepInfo(Record, frozen=True):
    """One step, sleep, wait or child job of a flow."""

    name: str
    """The step's name; for a wait, the name of its event."""
    key: Said
    round: int
    kind: str
    """step, run, sleep, wait or now."""
    state: str
    """running, waiting, retrying, succeeded, failed or timeout; stopped: it was open when its flow ended."""
    detail: Said
    """What it waits for, or who answered it."""
    started_at: datetime
    ended_at: datetime | None
    due_at: datetime | None
    """The end of a sleep, the timeout of a wait, or the next try."""
    failed_tries: int
    result: Value
    error: Said
    """The last error, even if a later try succeeded."""
    stack: Said
    undo: str | None
    """The task that undoes it."""
    child_id: UUID | None
    batch_id: UUID | None
    """Shared by the jobs of one `run_all`."""
    expects: Any
    """Of a wait with a type: the JSON Schema of the event's value."""

    @property
    def label(self) -> str:
        """`mail[ann]`, or without a key `mail`."""
        return f"{self.name}[{self.key}]" if self.key else self.name

    @classmethod
    def of(cls, row: StepRow, flow: FlowRow) -> StepInfo:
        """From its row, and that of its flow."""
        state = _state(row, flow)
        answered = f"emitted by {row.said_by}" if row.said_by else ""
        return cls(
            name=row.name,
            key=row.key,
            round=row.round,
            kind=row.kind.value,
            state=state,
            detail=waiting_for(row) if state in ("waiting", "retrying") else answered,
            started_at=from_at(row.started_at),
            ended_at=None if row.ended_at is None else from_at(row.ended_at),
            due_at=None if row.due_at is None else from_at(row.due_at),
            failed_tries=row.tries,
            result=value_of(row.value),
            error=row.error,
            stack=row.stack,
            undo=row.undo,
            child_id=_uuid(row.child_id),
            batch_id=_uuid(row.batch_id),
            expects=_schema(row),
        )


def _state(row: StepRow, flow: FlowRow) -> str:
    if row.state is StepState.FAILED:
        return "failed"
    if row.state is StepState.DONE:
        return "timeout" if row.kind is StepKind.WAIT and row.value is None else "succeeded"
    if flow.state.ended or row.round < flow.round:
        return "stopped"
    if row.under_way and flow.state is State.RUNNING:
        return "running"
    return "retrying" if row.kind is StepKind.STEP and row.tries else "waiting"


def _schema(row: StepRow) -> Any:
    schema = value_of(row.args) if row.kind is StepKind.WAIT else None
    return {} if schema and "$encrypted" in schema else schema  # not decrypted for this reader: any value


def _uuid(raw: bytes | None) -> UUID | None:
    return None if raw is None else UUID(bytes=raw)


def folded(steps: Sequence[StepInfo]) -> list[StepInfo]:
    """For people: each large fan-out as one row with counts, followed by the first of its jobs that failed."""
    groups: dict[object, list[StepInfo]] = defaultdict(list)
    for n, step in enumerate(steps):
        groups[step.batch_id or n].append(step)
    return [row for group in groups.values() for row in (group if len(group) <= UNFOLDED else _fan_out(group))]


def _fan_out(jobs: Sequence[StepInfo]) -> list[StepInfo]:
    counts = Counter(job.state for job in jobs)
    ends = [job.ended_at for job in jobs if job.ended_at]
    whole = replace(
        jobs[0],
        key=f"{len(jobs):,} jobs",
        state=next((state for state in ("waiting", "stopped", "failed") if state in counts), "succeeded"),
        detail=", ".join(f"{count:,} {state}" for state, count in sorted(counts.items())),
        ended_at=max(ends) if len(ends) == len(jobs) else None,
        failed_tries=0,
        result=None,
        error="",
        stack="",
        child_id=None,
    )
    return [whole, *[job for job in jobs if job.state == "failed"][:UNFOLDED]]


class FlowInfo(Record, frozen=True):
    """A flow that has recorded something. Its id is that of its job."""

    id: UUID
    task: str
    queue: str
    state: State
    """A flow that waits is `scheduled`."""
    created_at: datetime
    round: int
    """From 1 on. A flow that is retried after it was undone begins a new round."""
    open_steps: list[StepInfo]
    """What it runs or waits for now. A fan-out of more than ten jobs is one entry."""
    undo_id: UUID | None
    undo_state: State | None
    """Of its undo job; `waiting`: that is held."""

    @classmethod
    def of(cls, row: FlowRow, steps: Sequence[StepInfo]) -> FlowInfo:
        """From its row, and at least its open steps."""
        return cls(
            id=UUID(bytes=row.job_id),
            task=row.task,
            queue=row.queue,
            state=row.state,
            created_at=from_at(row.created_at),
            round=row.round,
            open_steps=folded([step for step in steps if step.ended_at is None and step.state != "stopped"]),
            undo_id=_uuid(row.undo_id),
            undo_state=row.undo_state,
        )


class FlowSteps(Record, frozen=True):
    """The steps of a job, of all rounds, in the order in which they began."""

    state: State
    """Of the job."""
    ended_at: datetime | None
    flow: FlowInfo | None
    """None: the job is no flow, or has recorded nothing yet."""
    steps: list[StepInfo]
    undo_steps: list[StepInfo]
    """Those of its undo job."""

    def span_of(self, step: StepInfo, now: datetime) -> tuple[datetime, datetime]:
        """From when to when a step is drawn."""
        end = step.ended_at or ((self.ended_at or step.started_at) if step.state == "stopped" else now)
        return step.started_at, max(step.started_at, end)


class FlowCheck(Record, frozen=True):
    """How an unfinished flow would fare with the present code. Steps are named by their labels."""

    id: UUID
    task: str
    ok: bool
    next_steps: tuple[Said, ...]
    waits: tuple[Said, ...]
    unused: tuple[Said, ...]
    """Recorded, but no longer asked for."""
    inserted: tuple[Said, ...]
    """Would run although later steps are done."""
    unknown_tasks: tuple[str, ...]
    error: Said
