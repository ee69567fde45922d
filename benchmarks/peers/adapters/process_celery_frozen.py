"""Celery in a large application that keeps the garbage collector away from the memory that children share."""

import gc

from celery.signals import worker_before_create_process
from process_celery import app, producer, run

__all__ = ["app", "producer", "run"]


@worker_before_create_process.connect
def freeze(**_signal: object) -> None:
    """Exempt all existing objects from garbage collection."""
    gc.freeze()
