"""Relet: background jobs under a lease, on one SQLite file or on PostgreSQL.

    from relet import App

    app = App("sqlite:///jobs.db")

    @app.task
    def add(a: int, b: int) -> int:
        return a + b

    add.enqueue(1, 2).result("5s")

Each name is imported at first use, so that `import relet` is fast.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet import errors
    from relet.app import App
    from relet.app.batch import Batch
    from relet.app.chains import chain, group
    from relet.app.handles import Job
    from relet.app.stream import StreamEvent
    from relet.app.tasks.flow import AsyncFlow, Flow
    from relet.app.tasks.hooks import Enqueue
    from relet.app.tasks.inbound import Received
    from relet.app.tasks.limit import Limit
    from relet.app.tasks.routine import Routine
    from relet.app.tasks.task import Call, Task
    from relet.context import Context, current
    from relet.context.run_info import Fire
    from relet.errors import JobCancelled, JobFailed, StepFailed
    from relet.job.outcome import BreakerOpen, Cancel, Reject, RetryLater, Snooze
    from relet.job.settlement import Retry
    from relet.job.state import State
    from relet.rules.costs.costs import Price
    from relet.rules.limits.breaker import Breaker
    from relet.runtime.version import __version__ as __version__

__all__ = [
    "App",
    "AsyncFlow",
    "Batch",
    "Breaker",
    "BreakerOpen",
    "Call",
    "Cancel",
    "Context",
    "Enqueue",
    "Fire",
    "Flow",
    "Job",
    "JobCancelled",
    "JobFailed",
    "Limit",
    "Price",
    "Received",
    "Reject",
    "Retry",
    "RetryLater",
    "Routine",
    "Snooze",
    "State",
    "StepFailed",
    "StreamEvent",
    "Task",
    "chain",
    "current",
    "errors",
    "group",
]

_MODULE_BY_NAME = {
    "App": "relet.app.app",
    "AsyncFlow": "relet.app.tasks.flow",
    "Batch": "relet.app.batch",
    "Breaker": "relet.rules.limits.breaker",
    "BreakerOpen": "relet.job.outcome",
    "Call": "relet.app.tasks.task",
    "Cancel": "relet.job.outcome",
    "Context": "relet.context.context",
    "Enqueue": "relet.app.tasks.hooks",
    "Fire": "relet.context.run_info",
    "Flow": "relet.app.tasks.flow",
    "Job": "relet.app.handles",
    "StreamEvent": "relet.app.stream",
    "JobCancelled": "relet.errors",
    "JobFailed": "relet.errors",
    "Limit": "relet.app.tasks.limit",
    "Price": "relet.rules.costs.costs",
    "Received": "relet.app.tasks.inbound",
    "Reject": "relet.job.outcome",
    "Retry": "relet.job.settlement",
    "RetryLater": "relet.job.outcome",
    "Routine": "relet.app.tasks.routine",
    "Snooze": "relet.job.outcome",
    "State": "relet.job.state",
    "StepFailed": "relet.errors",
    "Task": "relet.app.tasks.task",
    "__version__": "relet.runtime.version",
    "chain": "relet.app.chains",
    "group": "relet.app.chains",
    "current": "relet.context.context",
}


def __getattr__(name: str) -> Any:
    if name == "errors":
        return import_module("relet.errors")
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module 'relet' has no attribute {name!r}")
    return getattr(import_module(_MODULE_BY_NAME[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
