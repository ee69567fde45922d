"""The application of `hosted_celery.py`, with its results in the same database."""

from hosted_celery import app, install, producer, run

__all__ = ["app", "install", "producer", "run"]

app.conf.result_backend = "relet"
