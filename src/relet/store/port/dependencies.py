"""The rows that the store returns when it reads batches and the dependencies between jobs."""

from typing import NamedTuple

import msgspec


class EdgeRow(NamedTuple):
    """A dependency: the child job waits for its parent, which is a job or a batch."""

    child_id: bytes
    parent_id: bytes
    need: str
    """The parent's outcome that the child requires: "success", "failure", or "end" for any outcome."""
    hold: bool
    """If True and the parent becomes a dead letter, the child keeps waiting for the parent to be retried."""
    outcome: str | None
    """How the parent job ended, or None if the child job is still waiting for it."""
    name: str | None
    """The task name of the listed parent or child job, or its label if it is a batch. None if it was deleted."""
    is_batch: bool
    """True if the listed parent or child is a batch of jobs, and False if it is a single job."""
    state: str | None
    """The state of the job at the other end of this dependency. For a batch, it is "open", "succeeded" or "failed"."""


class ParentRow(msgspec.Struct, frozen=True):
    """The outcome and result of a parent, as its child job receives them."""

    parent_id: bytes
    outcome: str | None
    task: str | None
    """The parent job's task name, or None if the parent is a batch or has been deleted."""
    result: str | None
    state: str | None
    """The parent job's state, "succeeded" or "cancelled". None if the parent is dead, has been deleted, or is a batch.
    """


class BatchRow(NamedTuple):
    """A batch with the number of its jobs in each state. `total` is the sum of those numbers."""

    id: bytes
    label: str
    total: int
    open: int
    succeeded: int
    dead: int
    cancelled: int
    created_at: int
    ended_at: int | None
