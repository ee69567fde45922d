"""The class of the threads in which a worker runs tasks."""

from __future__ import annotations

from typing import Any

from relet.runtime.threads import Thread


class TaskThread(Thread):
    """Marks a thread whose event loop, if it has one, must share no SQLAlchemy connection with another loop."""

    pools: Any = None
    """Keeps the `LoopPools` of that loop alive (see `sqlalchemy.py`)."""
