"""The store's protocols and rows for the inbox. The rules for all store methods are in `store.py`.

The inbox is a table into which any SQL client inserts a task's name and arguments. One transaction deletes a row and
writes its job, so each row is enqueued exactly once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from relet.job.job import NewJob
from relet.runtime.clock import FAR_PAST, HOUR

NEWER_CODE = " newer code"
"""The value of the column `closed_queue` in a row that waits for a worker with newer code.

No queue can have this name, because it begins with a space. The value is stored, so do not change it.
"""
NEWER_CODE_WAIT_US = HOUR


class NeedsNewerCode(Exception):
    """Raised for a row of the table `inbox` from which only newer code could build a job with the right keys."""

    def __init__(self, unknown: str, error: Exception) -> None:
        super().__init__(unknown)
        self.unknown = unknown
        """What this worker does not know, such as "the argument order_id"."""
        self.error = error
        """The error for the dead letter, if no newer worker comes."""


class TriedRows(NamedTuple):
    """Identifies the rows that wait for newer code, and that one worker has already failed to turn into jobs.

    The worker skips those rows until their wait is over. The id alone would not be enough, because on PostgreSQL a
    lower id can be committed later, and SQLite reuses ids.
    """

    up_to_id: int = 0
    up_to_at: int = FAR_PAST
    """The latest time at which one of these rows began to wait."""


class InboxRow(NamedTuple):
    """A request for a job that a SQL client has inserted into the table `inbox`.

    The row is not validated yet. `args` and `options` should be JSON objects.
    """

    id: int
    task: str
    args: str | bytes | None
    options: str | bytes | None
    waiting_since: int | None = None
    """The time at which the row began to wait for a worker with newer code, if it does."""


class InboxRejection(NamedTuple):
    """The dead letter that replaces an invalid job request in the table `inbox`."""

    job: NewJob
    error: str
    details: str


class InboxBatch(NamedTuple):
    """The result of one transaction that turned rows of the table `inbox` into jobs."""

    rows: int
    """How many job requests (rows of the table `inbox`) the transaction handled.

    This includes rejected requests, and requests that must wait for newer code or for their queue to reopen.
    """
    rejections: Sequence[InboxRejection] = ()
    is_busy: bool = False
    """True if nothing was done, because another worker is already processing the job requests that clients inserted
    with SQL.
    """
    tried: TriedRows = TriedRows()
    """The value to pass to the next call of `process_inbox` with the same builder."""
    postponed: Sequence[tuple[str, str]] = ()
    """The task, and what the worker did not know, for each row that has just begun to wait for newer code."""


class InboxGroup(NamedTuple):
    """A count of the job requests that were inserted by SQL into the table `inbox` and have not become jobs yet.

    There is one count for each task and cause of delay.
    """

    task: str
    closed_queue: str
    """The queue that these jobs were requested for, if it is closed and refuses new jobs.

    If this is empty, the requests are only waiting for a worker to turn them into jobs. If it is `NEWER_CODE`, they
    wait for a worker with newer code.
    """
    rows: int
    oldest_at: int


class InboxJobBuilder(Protocol):
    """Builds jobs from the rows that SQL clients insert into the table `inbox`. It does no I/O."""

    @property
    def task_names(self) -> Sequence[str]:
        """The names of the tasks for which this object can build jobs.

        SQL clients request jobs by inserting rows into the table `inbox`. Requests for other tasks stay in that table.
        """
        ...

    def build(self, row: InboxRow) -> NewJob:
        """Build the job that a row of the table `inbox` requests.

        Raises NeedsNewerCode. Any other exception means that the row is invalid.
        """
        ...

    def reject(self, row: InboxRow, error: Exception) -> InboxRejection:
        """Build a dead letter for a job request that could not be turned into a job or enqueued.

        `row` is the request, which was inserted by SQL into the table `inbox`. The dead letter replaces it.
        """
        ...


class InboxPort(Protocol):
    """The store methods for the table `inbox`, through which SQL clients enqueue jobs."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int, tried: TriedRows | None = None) -> InboxBatch:
        """Turn up to `limit` of the oldest rows of the table `inbox` into jobs. Invalid rows become dead letters.

        A row whose queue is closed stays in the table, and is skipped until the queue reopens. A row that needs
        newer code stays for up to `NEWER_CODE_WAIT_US`. Pass the previous batch's `tried` to skip such rows meanwhile.
        """
        ...


class InboxInsights(Protocol):
    """The read-only queries for the table `inbox`, through which SQL clients enqueue jobs."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        """Summarize the rows that SQL clients have inserted into the table `inbox` to enqueue jobs.

        Reads at most `cap` rows, oldest first, and groups them by task and reason for waiting. The longest-waiting
        group comes first.
        """
        ...
