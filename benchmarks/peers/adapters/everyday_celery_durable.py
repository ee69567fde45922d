"""Celery on Redis, which acknowledges a task only after it has run."""

from everyday_celery import app, producer, run

__all__ = ["app", "producer", "run"]

app.conf.task_acks_late = True
