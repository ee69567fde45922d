"""Forgetting: a day's partitions are dropped whole; only what does not fit into that is deleted row by row."""

from __future__ import annotations

from contextlib import suppress

from relet.errors import Contended
from relet.runtime.clock import SECOND
from relet.store.postgres.link import PostgresLink

PATIENCE_US = 600 * SECOND
"""Counting a day of jobs, and dropping it, may take so long. Nobody waits for it but the one who asked."""


def make_room(link: PostgresLink, older_us: int) -> None:
    """Make the partitions of the days to come. Until there are, their jobs go to the default one, and work as well.

    None is made for a day that ended longer ago than `older_us`: it would be dropped at once."""
    with suppress(Contended), link.write() as tx:
        tx.connection.execute(b"set local lock_timeout = '1s'")
        tx.all("ensure_partitions", older_us=older_us)


def retire(link: PostgresLink, older_us: int) -> int:
    """Drop the oldest day, if it ended so long ago; how many jobs were forgotten. Busy tables: none, next time."""
    with suppress(Contended), link.write() as tx, tx.connection.patience(PATIENCE_US):
        tx.connection.execute(b"set local statement_timeout = 0")
        forgotten: int | None = tx.all("retire", older_us=older_us)[0][0]
        return forgotten or 0
    return 0


def sweep(link: PostgresLink, limit: int) -> None:
    """Remove some of the history that dropped days have left."""
    with link.write() as tx:
        tx.all("sweep_retired", limit=limit)
