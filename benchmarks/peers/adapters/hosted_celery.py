"""The application of `everyday_celery.py`, which the variable `CELERY_LOADER` moves to Relet."""

import probe
from celery import Celery, group

app = Celery("hosted_celery")
run = probe.without_loop


@app.task
def job(sent: float) -> None:
    """Record the start of the job."""
    probe.record_run(sent)


async def install(url: str) -> None:
    """Create Relet's tables."""
    from relet.store.schema import bring_up_to_date

    bring_up_to_date(url)


producer = probe.blocking_producer(job.delay, lambda times: group(job.s(sent) for sent in times).delay())
