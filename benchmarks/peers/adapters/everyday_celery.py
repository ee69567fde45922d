"""Celery on Redis with its default settings: one child process for each core, and no result backend."""

import os

import probe
from celery import Celery, group

app = Celery("everyday_celery", broker=os.environ["BENCH_URL"])
run = probe.without_loop


@app.task
def job(sent: float) -> None:
    """Record the start of the job."""
    probe.record_run(sent)


producer = probe.blocking_producer(job.delay, lambda times: group(job.s(sent) for sent in times).delay())
