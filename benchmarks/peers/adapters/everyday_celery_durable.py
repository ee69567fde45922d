"""Celery on Redis, which acknowledges a task only after it has run."""

from everyday_celery import app, producer, run

__all__ = ["app", "producer", "run"]

for task in app.tasks.values():  # The tasks have already read the setting `task_acks_late`.
    task.acks_late = True
