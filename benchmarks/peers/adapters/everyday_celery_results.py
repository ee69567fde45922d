"""Celery on Redis, with its results in the same server."""

import os

from everyday_celery import app, producer, run

__all__ = ["app", "producer", "run"]

app.conf.result_backend = os.environ["BENCH_URL"]
