"""The rows for order keys, which make jobs with the same key run one at a time."""

from __future__ import annotations

from typing import NamedTuple

from relet.store.port.rows import JobRow


class LineRow(NamedTuple):
    """The jobs that share one order key and so run one at a time: the first job, and the number waiting behind it."""

    key: str
    head: JobRow
    waiting: int
    """The number of jobs with this order key that are waiting for the first one to finish, counted up to 10,000."""
