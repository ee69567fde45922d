"""Run a Celery application on Relet, through `Loader` or with the class `Celery`. See `DESIGN.md`."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from relet.contrib.celery.loader import Loader

if TYPE_CHECKING:
    from relet.contrib.celery.application import Celery

__all__ = ["Celery", "Loader"]


def __getattr__(name: str) -> Any:
    """Import `Celery` at its first use, for the reason that `loader.py` gives."""
    if name != "Celery":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return import_module("relet.contrib.celery.application").Celery
