"""PGQueuer with its default settings, on asyncpg and uvloop as its own command runs it."""

import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import asyncpg
import probe
import uvloop
import with_pgqueuer
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.models import Job
from pgqueuer.queries import Queries

run = uvloop.run


class Producer(with_pgqueuer.Producer):
    """A producer whose jobs all record their start."""

    async def noop(self, n: int) -> None:  # noqa: ARG002  the job takes only the time
        await self.stamp(time.monotonic())


@asynccontextmanager
async def producer(url: str) -> AsyncIterator[Producer]:
    """Provide a producer for the duration of the block."""
    connection = await asyncpg.connect(url)
    yield Producer(Queries(AsyncpgDriver(connection)))
    await connection.close()


async def install(url: str) -> None:
    """Create the tables."""
    async with producer(url) as opened:
        await opened.queries.install()


async def worker(url: str) -> None:
    """Run jobs until the process is killed, at most `BENCH_CONCURRENCY` at once if that is set."""
    pgq = PgQueuer(AsyncpgDriver(await asyncpg.connect(url)))

    @pgq.entrypoint("stamp")
    async def stamp(job: Job) -> None:
        probe.record_run(float(job.payload or b"0"))

    if most := int(os.environ.get("BENCH_CONCURRENCY", "0")):
        await pgq.run(batch_size=most // 2, max_concurrent_tasks=most)  # It allows no larger batch.
    else:
        await pgq.run()
