"""The store's protocols for order keys, which make jobs with the same key run one at a time."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from relet.store.port.rows import JobRow


class LineRow(NamedTuple):
    """The jobs that share one order key and so run one at a time: the first job, and the number waiting behind it."""

    key: str
    head: JobRow
    waiting: int
    """The number of jobs with this order key that are waiting for the first one to finish, counted up to 10,000."""


class OrderPort(Protocol):
    """Store methods for order keys. Jobs with the same order key run one at a time, in the order of their commits.

    Only the first of them is ever scheduled, ready or running. Method names call the jobs of one key a "line".
    """

    def release_line(self, job_id: bytes) -> bool:
        """Unblock the jobs that must run in order after this job. The job itself is left unchanged.

        Returns False if the job is not the first among the jobs with its order key.
        """
        ...

    def skip_dead(self, job_id: bytes, by: str, notes: str) -> bool:
        """Resolve a dead letter, and unblock the jobs that must run in order after it. Returns False if it is not dead."""
        ...

    def sweep_lines(self, after: str, limit: int) -> str | None:
        """Unblock jobs that are stuck waiting for an earlier job that has already finished.

        Jobs with the same order key run one after another. The next one can get stuck if an older version of Relet, or
        the application's own transaction, finished the previous one.

        One call checks up to `limit` order keys, starting after the key `after`. Returns the key to continue from, or
        None at the end.
        """
        ...


class OrderInsights(Protocol):
    """Read-only queries for jobs that run one at a time, in order, because they share an order key."""

    def lines(self, after: str = "", limit: int = 50, *, blocked: bool = False) -> list[LineRow]:
        """Return a page of order keys, sorted by key, each with its first job. Jobs with one key run one at a time.

        With `blocked`, return only the keys whose first job is in the dead letters, and so holds up the rest.
        """
        ...

    def line(self, key: str, limit: int = 50) -> tuple[LineRow, list[JobRow]] | None:
        """Return the jobs that run one at a time under this order key: the job whose turn it is, and the jobs behind
        it.

        At most `limit` waiting jobs are returned. Returns None if it is currently no job's turn.
        """
        ...
