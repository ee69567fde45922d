"""Relet with a task that takes a pydantic model."""

import probe
from everyday_relet import app, install, run
from order_model import ORDER, Order

__all__ = ["app", "install", "producer", "run"]


@app.task
def job(order: Order, sent: float) -> None:  # noqa: ARG001  only its transport is measured
    """Record the start of the job."""
    probe.record_run(sent)


producer = probe.blocking_producer(lambda sent: job.enqueue(ORDER, sent))
