"""Build the job for a Celery message, with its queue, priority, limits and related ids.

The limit of a Celery task is named after the task. It comes from `rate_limit`, or from an operator. The related ids
record which chain, group or chord a job belongs to, so that the dashboard can show its relatives.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from relet.app.tasks.limit import Limit
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.messages import JSON, Message, pack
from relet.errors import PayloadError, ReletError, UsageError
from relet.formats.duration import MAX_US, to_us
from relet.formats.names import KEY_BYTES, checked_name, queue_name, task_name
from relet.introspection.celery import kombu_json, registered_task
from relet.job.job import NORMAL, NewJob, Options, to_priority
from relet.rules.limits.limits import LIMIT_BYTES
from relet.runtime.clock import DAY, SECOND
from relet.store.jobs.adapters import relate_jobs
from relet.store.limits.queue_limits import PERSON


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


# ── Limits ────────────────────────────────────────────────────────────────────────────────────────────────────────────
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


# ── Chains, groups and chords ─────────────────────────────────────────────────────────────────────────────────────────
Signature = Mapping[str, Any]


def related_ids(options: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the ids of a task's group, chord body, and next and last step, given the options that send it.

    Celery's `root_id` would not do, because it also joins all the tasks that one task sends, for ever.
    """
    if not (options.get("group_id") or options.get("chord") or options.get("chain")):
        return ()
    return tuple(dict.fromkeys(str(each) for each in _ids_in_options(options) if each))


def is_member(options: Mapping[str, Any]) -> bool:
    """Return whether these options send a member of a group, or the first step of a chain that is one."""
    steps: list[Signature] = options.get("chain") or []  # The last step comes first.
    return bool(options.get("group_id") or (steps and steps[0].get("options", {}).get("group_id")))


def _ids_in_options(options: Mapping[str, Any]) -> Iterator[object]:
    yield options.get("group_id")
    steps: list[Any] = options.get("chain") or []  # The last step comes first.
    for signature in filter(None, (options.get("chord"), *steps[-1:], *steps[:1])):
        yield from _ids_in_signature(signature)


def _ids_in_signature(signature: Signature) -> Iterator[object]:
    options: Mapping[str, Any] = signature.get("options") or {}
    yield options.get("task_id")
    yield from _ids_in_options(options)
    if signature.get("subtask_type") == "chord" and (body := signature["kwargs"].get("body")):
        yield from _ids_in_signature(body)
    elif signature.get("subtask_type") == "chain":
        for last in list(signature["kwargs"]["tasks"])[-1:]:
            yield from _ids_in_signature(last)


def index_relatives(bridge: Bridge, jobs: Sequence[NewJob]) -> None:
    """Let jobs be found by their related ids, for about as long as they are kept. A send never fails for that."""
    app = bridge.app
    with suppress(ReletError):
        script = partial(relate_jobs, jobs, bridge.keep_finished_us() + DAY)
        # On SQLite, a transaction from `app.bind` now holds the write lock.
        if app.url.startswith("sqlite") and app._binding.get() and (tx := app._resolve_transaction(None)) is not None:
            app._transaction_writer.write(tx, script)
        else:
            bridge.write(script)
