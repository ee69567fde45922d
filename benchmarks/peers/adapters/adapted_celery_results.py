"""A Celery application on Relet, with its results in the same database."""

from adapted_celery import app, install, producer, run

__all__ = ["app", "install", "producer", "run"]

app.conf.result_backend = "relet"
