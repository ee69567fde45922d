"""An application that writes each order together with a job of PGQueuer, on an asyncpg connection."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import asyncpg
import everyday_pgqueuer
import probe
from everyday_pgqueuer import install, run, worker
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries

__all__ = ["install", "producer", "run", "worker"]


class Producer(everyday_pgqueuer.Producer):
    """A producer whose own statements use PGQueuer's connection."""

    def __init__(self, connection: asyncpg.Connection) -> None:
        super().__init__(Queries(AsyncpgDriver(connection)))
        self.connection = connection

    async def order(self) -> None:
        async with self.connection.transaction():
            await self.connection.execute(probe.INSERT_ORDER)
            await self.stamp(time.monotonic())


@asynccontextmanager
async def producer(url: str) -> AsyncIterator[Producer]:
    """Provide a producer for the duration of the block."""
    connection = await asyncpg.connect(url)
    yield Producer(connection)
    await connection.close()
