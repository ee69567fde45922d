"""Relet's Python interface: the `App`, its tasks, calls and job handles, and the administration API. See DESIGN.md."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.app.app import App

__all__ = ["App"]


def __getattr__(name: str) -> Any:
    """Import `App` at first use, so that importing one module of this package does not load all the others."""
    if name != "App":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return import_module("relet.app.app").App
