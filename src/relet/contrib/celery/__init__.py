"""Run a Celery application on Relet, through `Loader` or with the class `Celery`. See `DESIGN.md`."""

from relet.contrib.celery.application import Celery
from relet.contrib.celery.loader import Loader

__all__ = ["Celery", "Loader"]
