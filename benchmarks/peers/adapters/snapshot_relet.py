"""Relet with jobs that take a moment, so that its workers keep falling asleep and waking up."""

import os
import time

import probe
from everyday_relet import install, run

from relet import App

__all__ = ["install", "producer", "run"]

app = App(os.environ["BENCH_URL"])


@app.task
def short_job(sent: float) -> None:
    """Record the start of the job, and wait."""
    probe.record_run(sent)
    time.sleep(probe.SHORT_JOB_SECONDS)


producer = probe.blocking_producer(short_job.enqueue)
