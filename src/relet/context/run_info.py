"""The data that a task can read about its run: the job, the schedule that created it, and its parent jobs' results."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from typing import Any
from uuid import UUID

import msgspec

from relet.context.prices import Prices
from relet.errors import NotFound
from relet.job.job import Fired
from relet.job.keyed_limits import LimitRequest
from relet.job.moment import from_at


@dataclass(frozen=True, slots=True)
class Fire:
    """Details of why and for which time a schedule created the running job. A task reads them as `ctx.fire`."""

    at: datetime
    """The time in UTC for which the job was scheduled, unaffected by jitter, delays and retries.

    For a run that has no due time, such as a manually triggered one, this is when its job was created.
    """
    previous: datetime | None = None
    """The due time for which the schedule created its previous job, or None if this is its first job."""
    missed: int = 0
    """The number of scheduled runs that were skipped between the previous run and this one."""
    cause: str = "due"
    """The reason why the schedule created this job.

    It is "due" (a due time arrived), "kept up" (an always-running routine needed a new run), "triggered by …" (a manual
    trigger) or "made up for by …" (a backfill of a past due time).
    """
    schedule: str = ""
    """The name of the schedule or routine (scheduled task) that created the job."""

    @classmethod
    def of(cls, fired: Fired) -> Fire:
        """Build the value of `ctx.fire` from the schedule details that are stored with a job."""
        previous = None if fired.previous_at is None else from_at(fired.previous_at)
        return cls(from_at(fired.due_at), previous, fired.missed, fired.cause, fired.schedule)


class RunInfo(msgspec.Struct):
    """The details of the running job that a task reads through its `Context`.

    They normally stay the same during a run. The exception is an always-running task (a continuous routine), whose
    function is called repeatedly within one run. Each successful call then resets `attempt` and `crashes`.
    """

    job_id: bytes
    epoch: int
    task: str
    queue: str = "default"
    attempt: int = 1
    crashes: int = 0
    worker: str = ""
    tags: Mapping[str, str] = msgspec.field(default_factory=dict[str, str])
    gates: Sequence[LimitRequest] = ()
    fired: Fired | None = None
    trace: str | None = None
    prices: Prices = msgspec.field(default_factory=Prices)
    headers: Mapping[str, str] = msgspec.field(default_factory=dict[str, str])
    lines: Iterator[int] = msgspec.field(default_factory=count)
    """Sequence numbers for the run's log lines, so that a line that is sent twice is stored only once."""
    entries: Iterator[int] = msgspec.field(default_factory=count)


class ParentResult:
    """The outcome and result of a job or batch that the running job depends on."""

    __slots__ = ("_decode", "id", "outcome", "task")

    def __init__(self, parent_id: UUID, task: str | None, outcome: str, decode: Callable[[], Any] | None) -> None:
        self.id = parent_id
        self.task = task
        """The parent's task name, or None if the parent is a batch or has been deleted."""
        self.outcome = outcome
        """"succeeded", "dead" or "cancelled" for a job, "succeeded" or "failed" for a batch, or "gone" if the parent
        was deleted.
        """
        self._decode = decode

    @property
    def succeeded(self) -> bool:
        """True if the parent is a job that succeeded, so that `result` is available."""
        return self._decode is not None

    @property
    def result(self) -> Any:
        """The decoded return value of the parent's function.

        Raises NotFound if the parent did not succeed or is a batch.
        """
        if self._decode is None:
            raise NotFound(
                f"{self!r} has no result, because this parent job did not succeed or is a batch. Check .succeeded "
                "first."
            )
        return self._decode()

    def __repr__(self) -> str:
        return f"<Parent {self.id}{f' of {self.task}' if self.task else ''}: {self.outcome}>"
