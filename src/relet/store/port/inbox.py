"""The store's protocols and rows for the inbox. The rules for all store methods are in `store.py`.

The inbox is a table into which any SQL client inserts a task's name and arguments. One transaction deletes a row and
writes its job, so each row is enqueued exactly once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from relet.job.job import NewJob


class InboxRow(NamedTuple):
    """A request for a job that a SQL client has inserted into the table `inbox`.

    The row is not validated yet. `args` and `options` should be JSON objects.
    """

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
    """The number of rows that were enqueued, rejected, or set to wait for a closed queue."""
    rejections: Sequence[InboxRejection] = ()
    is_busy: bool = False
    """True if nothing was done, because another worker is already turning rows of the table `inbox` into jobs."""


class InboxGroup(NamedTuple):
    """A summary of the job requests in the table `inbox` that have the same task and wait for the same reason."""

    task: str
    closed_queue: str
    """The closed queue that these job requests wait for, or "" if no worker has processed the requests yet."""
    rows: int
    oldest_at: int


class InboxJobBuilder(Protocol):
    """Builds jobs from the rows that SQL clients insert into the table `inbox`. It does no I/O."""

    @property
    def task_names(self) -> Sequence[str]:
        """The tasks that this builder knows. Requests for other tasks stay in the table `inbox`."""
        ...

    def build(self, row: InboxRow) -> NewJob:
        """Build the job of a row. Any exception means that the row is invalid."""
        ...

    def reject(self, row: InboxRow, error: Exception) -> InboxRejection:
        """Build the dead letter of a row whose job could not be built or was refused."""
        ...


class InboxPort(Protocol):
    """The store methods for the table `inbox`, through which SQL clients enqueue jobs."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int) -> InboxBatch:
        """Turn up to `limit` of the oldest rows of the table `inbox` into jobs. Invalid rows become dead letters.

        A row whose queue is closed stays in the table, and is skipped until the queue reopens.
        """
        ...


class InboxInsights(Protocol):
    """The read-only queries for the table `inbox`, through which SQL clients enqueue jobs."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        """Summarize the oldest `cap` job requests in the table `inbox`. The longest-waiting group comes first."""
        ...
