"""Run Celery's periodic tasks.

The entries of `beat_schedule` are declared as routines, which follow the code at each deploy. A Celery scheduler, such
as django-celery-beat's, runs on one worker at a time.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, cast

from msgspec.structs import replace

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.broker_features import BROKER_OPTIONS, arguments_of
from relet.contrib.celery.jobs import build_job
from relet.contrib.celery.messages import plain_message
from relet.contrib.celery.routing import routed_queue
from relet.errors import UsageError
from relet.formats.duration import to_us
from relet.formats.names import task_name
from relet.introspection.celery import backend_class, backends, beat, prepare_for_takeover, schedules, signals
from relet.job.job import Fired
from relet.job.steps import FOREVER_US
from relet.rules.schedules.celery_beat import convert_schedule
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.runtime.clock import SECOND
from relet.store.jobs.adapters import take_lock

# ── Entries as routines ───────────────────────────────────────────────────────────────────────────────────────────────
_DEFAULT_SCHEDULER = "celery.beat:PersistentScheduler"
_CLEANUP = "celery.backend_cleanup"


def own_scheduler(celery: Any) -> Any:
    """Return the application's scheduler class or its name, or None if it uses one of Celery's.

    An installed django-celery-beat counts, because projects often name it only on the command line of `celery beat`.
    """
    named = celery.conf.beat_scheduler
    django: Any = sys.modules.get("django.apps")
    if named == _DEFAULT_SCHEDULER and django and django.apps.ready and django.apps.is_installed("django_celery_beat"):
        return "django_celery_beat.schedulers:DatabaseScheduler"
    return None if str(named).startswith("celery.beat") else named


def declare_schedules(bridge: Bridge) -> dict[str, Any]:
    """Declare a routine for each entry. Return the entries that only Celery's scheduler can run, such as solar ones."""
    if own_scheduler(bridge.celery):
        return {}
    others: dict[str, Any] = {}
    for name, entry in _entries(bridge.celery).items():
        try:
            bridge.app._declared_schedules.setdefault(name, _to_routine(bridge, name, entry))
        except (TypeError, ValueError):
            others[name] = entry
    return others


def _entries(celery: Any) -> dict[str, Any]:
    entries = dict(celery.conf.beat_schedule)
    backend = backend_class(celery)
    if celery.conf.result_expires and not (backend.supports_autoexpire or backend is backends.DisabledBackend):
        entries.setdefault(_CLEANUP, {"task": _CLEANUP, "schedule": schedules.crontab("0", "4")})
    return entries


def _to_routine(bridge: Bridge, name: str, entry: Mapping[str, Any]) -> Schedule:
    """Translate an entry. Raises TypeError or ValueError if a routine would behave differently."""
    celery = bridge.celery
    task = entry["task"]
    options: Mapping[str, Any] = entry.get("options") or {}
    call = list[Any](entry.get("args") or ()), dict[str, Any](entry.get("kwargs") or {})
    if task not in bridge.app.tasks or options.keys() & {"exchange", "routing_key", "task_id"}:
        raise UsageError("The entry is for another application's workers, or chooses its own route or id.")
    if options.keys() & BROKER_OPTIONS:
        raise UsageError("The entry has an option of a broker, which applies only when a task is sent.")
    if any(call) and options.get("serializer", getattr(celery.tasks.get(task), "serializer", "json")) != "json":
        raise UsageError("The arguments might not survive as JSON.")
    message = plain_message(routed_queue(celery, task, call, options), call)
    message.headers["timelimit"] = [options.get("time_limit"), None]
    message.properties["priority"] = options.get("priority", getattr(celery.tasks.get(task), "priority", None))
    job = build_job(bridge, task, message)
    expires = options.get("expires") or getattr(celery.tasks.get(task), "expires", None)
    if "x-message-ttl" in arguments_of(celery.amqp.queues.get(job.queue)):
        raise UsageError("The entry's queue has a TTL, which applies only when a task is sent.")
    timing = convert_schedule(celery, entry["schedule"], relative=entry.get("relative", False))
    return Schedule(
        name=task_name(name),
        kind=ScheduleKind.ROUTINE,
        mode=Mode.SCHEDULED,
        task=task,
        args=job.args,
        queue=job.queue,
        priority=job.priority,
        options=replace(job.options, expires_us=to_us(expires, name="expires") if expires else None),
        needs=job.needs,
        # Without a fixed anchor, a new interval would start with an immediate run, which Beat does not send.
        rule=Recurrence.of(**timing, anchor_at=1 if "every" in timing else 0),
        overlap="allow",
    )


def entry_options(celery: Any, fired: Fired | None) -> dict[str, Any]:
    """Return the options with which Beat would have sent this run of a schedule."""
    if fired is None:
        return {}
    options: dict[str, Any] = celery.conf.beat_schedule.get(fired.schedule, {}).get("options") or {}
    return {**options, "headers": {**options.get("headers", {}), "celery_beat_task": True}}


# ── Celery's schedulers ───────────────────────────────────────────────────────────────────────────────────────────────
LOCK_US = 15 * SECOND
"""How long the other workers wait before they replace a scheduler that has died."""
MAX_PAUSE_SECONDS = 5


class HostedBeat:
    """Ticks a scheduler while this process holds its lock. Each takeover starts with a new one, and its stored times."""

    def __init__(self, bridge: Bridge, new_scheduler: Callable[[], Any]) -> None:
        self._bridge = bridge
        self._new_scheduler = new_scheduler
        self._owner = bridge.app.ids.session().hex()
        self._current: Any = None
        self._held_until = 0

    def tick(self) -> float:
        """Send a task if one is due, and return the seconds until the next call."""
        now = self._bridge.app.clock.steady()
        is_held = self._hold(LOCK_US)
        if (
            not is_held or now > self._held_until
        ):  # Another process may have sent tasks, so start from the stored times.
            self._close_scheduler()
        if not is_held:
            return MAX_PAUSE_SECONDS
        self._held_until = now + LOCK_US
        try:
            return min(self._scheduler().tick() or 0, MAX_PAUSE_SECONDS)
        except Exception:
            self._close_scheduler()
            raise

    def close(self) -> None:
        """Stop the scheduler, and let another process take over at once."""
        if self._current is not None:
            self._close_scheduler()
            self._hold(0)

    def _hold(self, for_us: int) -> bool:
        return self._bridge.write(partial(take_lock, f"celery-beat-{self._bridge.celery.main}", self._owner, for_us))

    def _scheduler(self) -> Any:
        if self._current is None:
            self._current = self._new_scheduler()
            prepare_for_takeover(self._current)
        return self._current

    def _close_scheduler(self) -> None:
        scheduler, self._current = self._current, None
        if scheduler is not None:
            scheduler.close()


def start_scheduler(bridge: Bridge, entries: Mapping[str, Any]) -> Any:
    """Create the scheduler of `relet worker`, and announce it as Beat would."""
    service = beat.Service(
        bridge.celery, scheduler_cls=own_scheduler(bridge.celery) or partial(StoredScheduler, bridge, entries)
    )
    prepare_for_takeover(service.scheduler)  # RedBeat would take its own lock at the signal.
    signals.beat_init.send(sender=service)
    return service.scheduler


class StoredScheduler(beat.Scheduler):
    """Celery's scheduler for the entries that are not routines. It keeps their last times in the store."""

    def __init__(self, bridge: Bridge, entries: Mapping[str, Any], **options: Any) -> None:
        self._bridge = bridge
        self._entries = entries
        self._saved: dict[str, str | None] = {}
        beat.Scheduler.__init__(self, **options)

    def setup_schedule(self) -> None:
        for name, entry in self._entries.items():
            saved = self._saved[name] = self._bridge.get(self._key(name))
            cast("Any", self).add(**{**entry, "name": name, "last_run_at": saved and datetime.fromisoformat(saved)})
        self.sync()

    def sync(self) -> None:
        for name, entry in cast("Any", self).schedule.items():
            if (last_run := entry.last_run_at.isoformat()) != self._saved[name]:
                self._bridge.put(self._key(name), last_run, FOREVER_US)
                self._saved[name] = last_run

    def _key(self, name: str) -> str:
        return f"celery-entry-{self._bridge.celery.main}-{name}"
