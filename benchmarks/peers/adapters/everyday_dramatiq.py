"""Dramatiq on Redis with its default settings: one process for each core, with eight threads each."""

import os

import dramatiq
import probe
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=os.environ["BENCH_URL"]))
run = probe.without_loop


@dramatiq.actor
def job(sent: float) -> None:
    """Record the start of the job."""
    probe.record_run(sent)


producer = probe.blocking_producer(job.send)
