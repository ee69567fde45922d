"""An application that writes each order together with a job of Relet, on a plain psycopg connection."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import commits_bare
import psycopg
from everyday_relet import install, job, run

__all__ = ["install", "producer", "run"]


class Producer(commits_bare.Producer):
    """A producer that passes its connection to Relet."""

    def enqueue(self, sent: float) -> None:
        job.options(tx=self.connection).enqueue(sent)


@asynccontextmanager
async def producer(url: str) -> AsyncIterator[Producer]:
    """Provide a producer for the duration of the block."""
    with psycopg.connect(url, autocommit=True) as connection:
        yield Producer(connection)
