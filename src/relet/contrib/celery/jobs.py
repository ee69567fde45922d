"""Build the job for a Celery message, with its queue, priority and limits."""

from __future__ import annotations

import zlib
from typing import Any

from msgspec.structs import replace

from relet.app.tasks.limit import Limit
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.messages import JSON, Message, pack
from relet.errors import PayloadError, UsageError
from relet.formats.duration import to_us
from relet.formats.names import KEY_BYTES, checked_name, queue_name, task_name
from relet.introspection.celery import kombu_json, registered_task
from relet.job.job import NewJob, Options
from relet.job.priority import NORMAL, to_priority
from relet.rules.limits.limits import LIMIT_BYTES

_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3600}


def build_job(bridge: Bridge, name: str, message: Message) -> NewJob:
    """Return the job for a message to this task. Raises UsageError."""
    app = bridge.app
    task = registered_task(bridge.celery, name)
    if task is None and name in app.tasks:
        return _build_native_job(bridge, name, message)
    args = pack(message, task)
    if len(args) > bridge.max_bytes:
        raise PayloadError(
            f"The message for task {name!r} has {len(args):,} bytes, and the limit is {bridge.max_bytes:,} (the setting "
            "max_payload). Nothing was enqueued. Keep the data in a file or a table, and pass its name."
        )
    task_id = message.headers.get("id")
    time_limit = message.time_limit if message.time_limit and bridge.pool == "prefork" else None
    options = Options(
        timeout_us=to_us(time_limit, name="time_limit") if time_limit else None,
        gates=tuple((limit.name, "", 1) for limit in limits_of(task)),
        external_id=task_id and checked_name("task id", str(task_id), KEY_BYTES),
        related_ids=message.related_ids,
        reports_end=True,
    )
    priority = _priority(bridge.celery.conf, message.properties.get("priority"))
    return NewJob(
        app.ids.job(), task_name(name), queue_name(message.queue), priority, args, options, run_at=message.run_at
    )


def _build_native_job(bridge: Bridge, name: str, message: Message) -> NewJob:
    """Build the job of a task that has moved to Relet, but that `send_task` or a schedule still names."""
    if message.content_type == JSON and any(kombu_json.loads(message.body)[2].values()):
        raise UsageError(
            f"{name} is a native Relet task, so it cannot continue a Celery canvas. Nothing was enqueued. Move the "
            "whole canvas to a Relet chain or flow."
        )
    args, kwargs = message.call
    job = bridge.app.tasks[name]._new_job(bridge.app.ids.job(), tuple(args), dict(kwargs))
    return replace(job, run_at=message.run_at, options=replace(job.options, external_id=message.headers.get("id")))


def _priority(conf: Any, given: int | None) -> int:
    """Convert a priority. The lowest number goes first on Redis, and the highest one on other brokers."""
    if not given:
        return NORMAL
    return to_priority(NORMAL - int(given) if was_redis(conf) else NORMAL + int(given))


def was_redis(conf: Any) -> bool:
    """Return whether the broker that Relet has replaced is Redis."""
    return str(conf.broker_url).startswith(("redis", "sentinel", "valkey"))


def limits_of(task: Any) -> list[Limit]:
    """Return the limit for a Celery task's `rate_limit`, if it has one. The limit is named after the task."""
    if task is None or not task.rate_limit or task.app.conf.worker_disable_rate_limits:
        return []
    number, _, unit = str(task.rate_limit).partition("/")
    count = float(number)
    if not count:
        return []
    whole = max(1, round(count))
    name: str = task.name.replace(":", ".")
    if len(name.encode()) > LIMIT_BYTES:
        name = f"{name[-LIMIT_BYTES // 5 :]}.{zlib.crc32(name.encode()):x}"
    return [Limit(name, rate=f"{whole}/{round(1000 * _SECONDS[unit] * whole / count)}ms")]
