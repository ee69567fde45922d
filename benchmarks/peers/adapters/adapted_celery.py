"""The application of `everyday_celery.py` on Relet, with default settings and no result backend."""

import os

import probe

from relet.contrib.celery import Celery
from relet.store.schema import bring_up_to_date

app = Celery("adapted_celery", relet=os.environ["BENCH_URL"])
run = probe.without_loop


@app.task
def job(sent: float) -> None:
    """Record the start of the job."""
    probe.record_run(sent)


async def install(url: str) -> None:
    """Create Relet's tables."""
    bring_up_to_date(url)


producer = probe.blocking_producer(job.delay)
