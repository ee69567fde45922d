"""Celery with a task that takes a pydantic model. Its caller must convert the model to a dictionary."""

import probe
from everyday_celery import app, run
from order_model import ORDER, Order

__all__ = ["app", "producer", "run"]


@app.task(pydantic=True)
def job(order: Order, sent: float) -> None:  # noqa: ARG001  only its transport is measured
    """Record the start of the job."""
    probe.record_run(sent)


producer = probe.blocking_producer(lambda sent: job.delay(ORDER.model_dump(), sent))
