"""What a store promises about order by key."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from relet.store.port.rows import JobRow


class LineRow(NamedTuple):
    """The jobs of one order key."""

    key: str
    head: JobRow
    waiting: int
    """How many wait behind the head, counted up to 10,000."""


class OrderPort(Protocol):
    """Jobs with one order key form a line, in the order of their commits. Only its head is ever scheduled, ready or running."""

    def release_line(self, job_id: bytes) -> bool:
        """Let the line of which this job is the head go on without it; the job stays as it is. False: it is no head."""
        ...

    def skip_dead(self, job_id: bytes, by: str, notes: str) -> bool:
        """Resolve a dead letter, and let a line that it blocks go on. False: the job is not dead."""
        ...

    def sweep_lines(self, after: str, limit: int) -> str | None:
        """Of the next `limit` lines behind this key, advance those whose head was ended without that: by an older version, or in
        a caller's transaction. Returns where to go on; None: these were the last ones."""
        ...


class OrderInsights(Protocol):
    """Lines, as people see them."""

    def lines(self, after: str = "", limit: int = 50, *, blocked: bool = False) -> list[LineRow]:
        """A page of lines, by key; `blocked`: only those whose head is dead."""
        ...

    def line(self, key: str, limit: int = 50) -> tuple[LineRow, list[JobRow]] | None:
        """One line, with the first jobs behind its head. None: it has no head."""
        ...
