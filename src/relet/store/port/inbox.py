"""The store's protocols and rows for the inbox. The rules for all store methods are in `store.py`.

The inbox is a table into which any SQL client inserts a task's name and arguments. One transaction deletes a row and
writes its job, so each row is enqueued exactly once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from relet.job.job import NewJob


class InboxRow(NamedTuple):
    """One row of the inbox, as its producer wrote it. `args` and `options` should be JSON objects."""

    id: int
    task: str
    args: str | bytes | None
    options: str | bytes | None


class InboxRejection(NamedTuple):
    """The dead letter for an invalid row of the inbox."""

    job: NewJob
    error: str
    details: str


class InboxBatch(NamedTuple):
    """The result of one transaction that processed rows of the inbox."""

    rows: int
    """The number of rows that were enqueued, rejected, or set to wait for a closed queue."""
    rejections: Sequence[InboxRejection] = ()
    is_busy: bool = False
    """True if nothing was done because another worker is processing the inbox."""


class InboxGroup(NamedTuple):
    """The rows of one task that wait in the inbox for the same reason."""

    task: str
    closed_queue: str
    """The queue that refused their jobs, or "" if no worker has processed them yet."""
    rows: int
    oldest_at: int


class InboxJobBuilder(Protocol):
    """Builds jobs from rows of the inbox, without I/O."""

    @property
    def task_names(self) -> Sequence[str]:
        """The tasks whose jobs it can build. Rows of other tasks stay in the inbox."""
        ...

    def build(self, row: InboxRow) -> NewJob:
        """Build the job of a row. Any exception means that the row is invalid."""
        ...

    def reject(self, row: InboxRow, error: Exception) -> InboxRejection:
        """Build the dead letter of a row whose job could not be built or was refused."""
        ...


class InboxPort(Protocol):
    """The store methods for the inbox."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int) -> InboxBatch:
        """Replace up to `limit` of the oldest rows by their jobs, and invalid rows by dead letters.

        A row whose queue is closed stays, and is passed over until the queue is open.
        """
        ...


class InboxInsights(Protocol):
    """The read-only queries for the inbox."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        """Summarize the oldest `cap` rows. The group that has waited longest comes first."""
        ...
