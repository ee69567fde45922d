"""The `Context` through which a running task reads its job's details and reports progress, logs and costs.

See DESIGN.md.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.context.context import Context, current

__all__ = ["Context", "current"]


def __getattr__(name: str) -> Any:
    """Import `Context` and `current` at first use, so that importing one module here does not load the others."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("relet.context.context"), name)
