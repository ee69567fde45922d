"""Relet with a process task in a large application."""

import large_application
from everyday_relet import app, install, run

__all__ = ["app", "install", "producer", "run"]


@app.task(executor="process")
def job(sent: float) -> None:
    """Run the application's job."""
    large_application.work(sent)


producer = large_application.producer(job.enqueue, job.options(queue="unserved").enqueue)
