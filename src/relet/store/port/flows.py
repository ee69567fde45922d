"""What the store promises to flows: their records, their child jobs, and events."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import msgspec

from relet.job.job import NewBatch, NewJob
from relet.job.state import State
from relet.job.steps import StepKey, StepRow
from relet.store.port.step_records import Recorded, StepRecord


class FlowRow(NamedTuple):
    """A job that has records."""

    job_id: bytes
    task: str
    queue: str
    state: State
    created_at: int
    round: int
    """From 1 on. A flow that is retried after it was undone begins a new one."""
    undo_id: bytes | None
    """The undo job of this round. It is erased when the flow succeeds."""
    undo_state: State | None
    """`waiting`: it is held."""
    undoes: bytes | None
    """Of an undo job: its flow."""
    released: bool
    """The flow is dead, and its undo job was let go."""
    abandoned: bool = False
    """Its undo job was cancelled or deleted before it had succeeded: some of its steps may still stand."""


class FlowFilter(msgspec.Struct, frozen=True):
    """Which flows are listed."""

    task: str = ""
    waiting_for: str = ""
    """The name of an event, in which `*` stands for any text."""
    finished: bool = False
    """Also those that succeeded or were cancelled. Dead ones are always listed."""
    before: bytes | None = None
    limit: int = 50


class NewEvent(NamedTuple):
    """An event to emit. The caller makes the id, so that a repeated write makes no second event."""

    id: bytes
    name: str
    value: str
    """JSON."""
    by: str


class FlowPort(Protocol):
    """The verbs of flows. Most records are written by `turn`."""

    def record_steps(
        self,
        session_id: bytes,
        records: Sequence[StepRecord],
        jobs: Sequence[NewJob] = (),
        batches: Sequence[NewBatch] = (),
    ) -> list[Recorded]:
        """Write records of one claim and enqueue these jobs: all, or nothing if the claim does not stand. Raises what
        `enqueue` raises."""
        ...

    def emit(self, event: NewEvent) -> int:
        """Keep the event, answer the flows that wait for it, and wake them; returns how many waits it has answered.

        Within a lasting transaction it is only kept, for `deliver`, and those that wait now are counted."""
        ...

    def deliver(self, limit: int) -> int:
        """Answer waits whose event was emitted or whose child job has ended, and make their flows due. Returns how much it found
        to do, of which there may be more from `limit` on."""
        ...

    def undo_dead(self, job_id: bytes, by: str) -> bytes | None:
        """Let the held undo job of a dead flow go, and return its id. None: there is no such dead letter.

        Raises Refused if it has none that is held."""
        ...

    def prune_events(self, older_us: int, limit: int) -> int:
        """Forget events that were emitted so long ago, and before every job that lives or is dead. Returns how many."""
        ...

    def sweep_flows(self, after: bytes, limit: int) -> bytes | None:
        """Make up, for a page of flows, for what workers of schema 17 leave undone: records of erased jobs, ends of child jobs.
        Returns where to go on; None: that was the end."""
        ...


class FlowInsights(Protocol):
    """Reading flows."""

    def flow(self, job_id: bytes) -> FlowRow | None:
        """A flow or an undo job. None: the job has no records."""
        ...

    def flows(self, wanted: FlowFilter) -> list[FlowRow]:
        """A page of flows, newest first, without undo jobs."""
        ...

    def steps(self, job_id: bytes, *, only_open: bool = False) -> list[StepRow]:
        """The records of a job, of all rounds, in the order in which they were asked for."""
        ...

    def steps_named(self, job_id: bytes, round_: int, keys: Sequence[StepKey]) -> list[StepRow]:
        """These records of one round."""
        ...
