"""The limit of a Celery task, which is named after the task. It comes from `rate_limit`, or from an operator."""

from __future__ import annotations

import zlib
from typing import Any

from relet.app.tasks.limit import Limit
from relet.contrib.celery.bridge import Bridge
from relet.rules.limits.limits import LIMIT_BYTES
from relet.store.limits.queue_limits import PERSON

_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3600}


def limits_of(task: Any) -> list[Limit]:
    """Return the limit for a Celery task's `rate_limit`, if it has one."""
    if task is None or not task.rate_limit or task.app.conf.worker_disable_rate_limits:
        return []
    number, _, unit = str(task.rate_limit).partition("/")
    count = float(number)
    if not count:
        return []
    whole = max(1, round(count))
    return [Limit(_limit_name(task.name), rate=f"{whole}/{round(1000 * _SECONDS[unit] * whole / count)}ms")]


def load_operator_limits(bridge: Bridge) -> None:
    """Find the tasks that only an operator has limited, so that the worker puts their jobs under those limits."""
    rows = bridge.read(lambda store: store.insights.limits(cap=0))
    names = {row.name for row in rows if row.origin == PERSON and (row.rule.active or row.paused_until)}
    app = bridge.app
    app._operator_limits = {
        name: limit
        for name, task in (app.tasks.copy().items() if names else ())
        if task._spec.is_adapted and not task._spec.limits and (limit := _limit_name(name)) in names
    }


def _limit_name(task: str) -> str:
    name = task.replace(":", ".")
    if len(name.encode()) > LIMIT_BYTES:
        return f"{name[-LIMIT_BYTES // 5 :]}.{zlib.crc32(name.encode()):x}"
    return name
