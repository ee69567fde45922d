"""Relet with its default settings and a plain function."""

import os

import probe

from relet import App
from relet.store.schema import bring_up_to_date

app = App(os.environ["BENCH_URL"])
run = probe.without_loop


@app.task
def job(sent: float) -> None:
    """Record the start of the job."""
    probe.record_run(sent)


async def install(url: str) -> None:
    """Create Relet's tables."""
    bring_up_to_date(url)


producer = probe.blocking_producer(job.enqueue)
