"""Run a Celery application on Relet: `from relet.contrib.celery import Celery`. See `DESIGN.md`."""

from relet.contrib.celery.application import Celery

__all__ = ["Celery"]
