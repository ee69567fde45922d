"""Build the job for a Celery message, with its queue, priority and limits."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.limits import limits_of
from relet.contrib.celery.messages import JSON, Message, pack
from relet.errors import PayloadError, UsageError
from relet.formats.duration import MAX_US, to_us
from relet.formats.names import KEY_BYTES, checked_name, queue_name, task_name
from relet.introspection.celery import kombu_json, registered_task
from relet.job.job import NewJob, Options
from relet.job.priority import NORMAL, to_priority
from relet.runtime.clock import SECOND


def build_job(bridge: Bridge, name: str, message: Message) -> NewJob:
    """Return the job for a message to this task. Raises UsageError."""
    app = bridge.app
    task = registered_task(bridge.celery, name)
    if task is None and name in app.tasks and not app.tasks[name]._spec.is_adapted:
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
        external_timeout_us=None if time_limit else longest_limit_us(message.time_limit, message.soft_time_limit),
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


def longest_limit_us(*seconds: object) -> int | None:
    """Return the longest of these time limits, or None. Celery alone enforces them, so one that is odd is ignored."""
    valid = [each * SECOND for each in seconds if isinstance(each, int | float) and each > 0]
    return round(min(max(valid), MAX_US)) if valid else None
