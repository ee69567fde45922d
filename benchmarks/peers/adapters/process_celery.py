"""Celery with its prefork pool in a large application."""

import large_application
from everyday_celery import app, run

__all__ = ["app", "producer", "run"]


@app.task
def job(sent: float) -> None:
    """Run the application's job."""
    large_application.work(sent)


producer = large_application.producer(job.delay, lambda sent: job.apply_async((sent,), queue="unserved"))
