"""The application of `hosted_celery.py`, which acknowledges a task only after it has run."""

from hosted_celery import app, install, producer, run

__all__ = ["app", "install", "producer", "run"]

for task in app.tasks.values():  # The tasks have already read the setting `task_acks_late`.
    task.acks_late = True
