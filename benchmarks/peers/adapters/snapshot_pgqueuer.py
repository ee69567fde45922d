"""PGQueuer with its default settings, and jobs that take a moment."""

import asyncio

import asyncpg
import probe
from everyday_pgqueuer import install, producer, run
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.models import Job

__all__ = ["install", "producer", "run", "worker"]


async def worker(url: str) -> None:
    """Run jobs until the process is killed."""
    pgq = PgQueuer(AsyncpgDriver(await asyncpg.connect(url)))

    @pgq.entrypoint("stamp")
    async def short_job(job: Job) -> None:
        probe.record_run(float(job.payload or b"0"))
        await asyncio.sleep(probe.SHORT_JOB_SECONDS)

    await pgq.run()
