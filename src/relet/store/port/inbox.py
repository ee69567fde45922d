"""The store's types for the jobs that arrive through a table: the inbox, or an application's outbox.

The inbox is a table into which any SQL client inserts a task's name and arguments. One transaction deletes a row and
writes its job, so each row is enqueued exactly once.

The outbox is in the application's database. See `relet.maintain.outbox`.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum, auto
from typing import NamedTuple, Protocol

import msgspec

from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import MINUTE
from relet.store.port.flows import NewEvent

# ── The inbox ──


MAX_BATCH_BYTES = 2 * 1024 * 1024
"""The size of arguments and options at which a batch of rows ends. This bounds its memory and its time under a lock."""


class InboxRow(NamedTuple):
    """A request for a job in the inbox. It is not validated yet, but `args` and `options` should be JSON objects."""

    id: int
    task: str
    args: str | bytes | None
    options: str | bytes | None


class InboxRejection(NamedTuple):
    """The dead letter that replaces an invalid job request in the table `inbox`."""

    job: NewJob
    error: str
    details: str


class InboxBatch(NamedTuple):
    """The result of one transaction that turned rows of the table `inbox` into jobs."""

    rows: int
    """How many rows the transaction handled, including rejected ones and those that wait for their queue to reopen."""
    rejections: Sequence[InboxRejection] = ()
    is_busy: bool = False
    """True if nothing was done, because another worker is already processing the inbox."""
    has_more: bool = False
    """True if the batch has reached its limit of rows or bytes, so that more rows may be waiting."""


class InboxGroup(NamedTuple):
    """A count of the rows in the inbox that have the same task and cause of delay."""

    task: str
    closed_queue: str
    """The closed queue for which these rows wait. Empty if they only wait for a worker to turn them into jobs."""
    rows: int
    oldest_at: int


class InboxJobBuilder(Protocol):
    """Builds jobs from the rows that SQL clients insert into the table `inbox`. It does no I/O."""

    @property
    def task_names(self) -> Sequence[str]:
        """The names of the tasks for which this object can build jobs. Rows for other tasks stay in the inbox."""
        ...

    def build(self, row: InboxRow) -> NewJob:
        """Build the job that a row of the table `inbox` requests. Any exception means that the row is invalid."""
        ...

    def reject(self, row: InboxRow, error: Exception) -> InboxRejection:
        """Build the dead letter that replaces a row which could not be turned into a job or enqueued."""
        ...


# ── The outbox ──


MAX_WAIT_US = MINUTE
"""How long a row may stay in the outbox before that is a problem."""


class OutboxEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One enqueue or one event. Its JSON is stored in the outbox, so the names of all nested fields must stay."""

    jobs: list[NewJob] = []
    batches: list[NewBatch] = []
    event: NewEvent | None = None
    made_at: int | None = None
    """The time of the call. It is not in the JSON, so the relay copies it from the row."""


class Obstacle(StrEnum):
    """The reason why rows stay in the outbox."""

    UNKNOWN = auto()
    QUEUE_CLOSED = auto()
    KEY_MISSING = auto()
    NEWER_VERSION = auto()
    ERROR = auto()


class OutboxStall(msgspec.Struct, frozen=True):
    """Describes the rows that are stuck in an outbox."""

    rows: int
    """The number of rows, or 0 if the outbox cannot be read."""
    since_at: int
    obstacle: Obstacle = Obstacle.UNKNOWN
    detail: str = ""
    """The closed queue, the missing key or the error."""
