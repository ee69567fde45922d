"""Run a Celery scheduler, such as django-celery-beat's, on one worker at a time."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import Any, cast

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.schedules import own_scheduler
from relet.introspection.celery import beat, prepare_for_takeover, signals
from relet.job.steps import FOREVER_US
from relet.runtime.clock import SECOND
from relet.store.jobs.adapters import take_lock

LOCK_US = 15 * SECOND
"""How long the other workers wait before they replace a scheduler that has died."""
MAX_PAUSE_SECONDS = 5


class HostedBeat:
    """Ticks the scheduler while this worker holds its lock. It uses none of the worker's slots."""

    def __init__(self, bridge: Bridge, entries: Mapping[str, Any]) -> None:
        self._bridge = bridge
        self._scheduler_class = own_scheduler(bridge.celery) or partial(StoredScheduler, bridge, entries)
        self._owner = bridge.app.ids.session().hex()
        self._service: Any = None
        self._held_until = 0

    def tick(self) -> float:
        """Send a task if one is due, and return the seconds until the next call."""
        now = self._bridge.app.clock.steady()
        is_held = self._hold(LOCK_US)
        if not is_held or now > self._held_until:  # Another worker may have sent tasks, so start from the stored times.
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
        """Stop the scheduler, and let another worker take over at once."""
        if self._service is not None:
            self._close_scheduler()
            self._hold(0)

    def _hold(self, for_us: int) -> bool:
        return self._bridge.write(partial(take_lock, f"celery-beat-{self._bridge.celery.main}", self._owner, for_us))

    def _scheduler(self) -> Any:
        if self._service is None:
            service = beat.Service(self._bridge.celery, scheduler_cls=self._scheduler_class)
            prepare_for_takeover(service.scheduler)
            self._service = service
            signals.beat_init.send(sender=service)
        return self._service.scheduler

    def _close_scheduler(self) -> None:
        service, self._service = self._service, None
        if service is not None:
            service.scheduler.close()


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
