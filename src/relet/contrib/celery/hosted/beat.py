"""Let several `celery beat` processes share a store, as in a rolling deploy, so that each due task is sent once.

Celery's own schedulers keep their times in a file or in memory, and get `SharedTimes`. Others, such as that of
django-celery-beat, have a database of their own, and take turns with `HostedBeat`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any

from relet.contrib.celery.bridge import OUTAGES, Bridge
from relet.contrib.celery.schedules import MAX_PAUSE_SECONDS, HostedBeat
from relet.errors import SchemaMismatch, StoreError
from relet.introspection.celery import beat, has_own_lock, set_last_run, wrap_scheduler
from relet.job.steps import FOREVER_US
from relet.logs import get_logger
from relet.runtime.clock import MINUTE
from relet.store.jobs.adapters import take_lock

CLAIM_US = MINUTE
"""How long other Beats leave a due task to the one that has claimed it, and may have died before sending it."""


def coordinate(bridge: Bridge, service: Any) -> None:
    """Make the scheduler of a starting Beat coordinate with other Beats."""
    scheduler = service.scheduler
    if isinstance(scheduler, beat.PersistentScheduler) or type(scheduler) is beat.Scheduler:
        times = SharedTimes(bridge, scheduler)
        wrap_scheduler(scheduler, tick=times.tick, is_due=times.is_due, apply_entry=times.apply_entry)
    elif not has_own_lock(scheduler):
        turns = Turns(HostedBeat(bridge, service.get_scheduler))
        wrap_scheduler(scheduler, tick=turns.tick, close=turns.close)
    wrap_scheduler(scheduler, tick=_tick_despite_outage)


class Turns:
    """Replaces a scheduler's ticks with those of a `HostedBeat`."""

    def __init__(self, hosted: HostedBeat) -> None:
        self._hosted = hosted
        self._is_ticking = False

    def tick(self, _own_tick: object) -> float:
        self._is_ticking = True
        try:
            return self._hosted.tick()
        finally:
            self._is_ticking = False

    def close(self, close: Callable[[], None]) -> None:
        # Beat's handler of SIGTERM may have interrupted a call of the store. Beat closes again when the tick has ended.
        if not self._is_ticking:
            with suppress(StoreError):  # The lock expires by itself.
                self._hosted.close()
            close()


def _tick_despite_outage(tick: Callable[..., float | None], *args: Any, **options: Any) -> float | None:
    try:
        return tick(*args, **options)
    except (*OUTAGES, SchemaMismatch) as error:
        get_logger("relet.celery").warning("Beat sends nothing until it can use the store: %s", error)
        return MAX_PAUSE_SECONDS


class SharedTimes:
    """Keeps the time of each entry's last run in the store. A Beat claims an entry's next run before it sends it.

    There is no leader, so Beats with different entries do not keep each other from working.
    """

    def __init__(self, bridge: Bridge, scheduler: Any) -> None:
        self._bridge = bridge
        self._scheduler = scheduler
        self._prefix = f"celery-last-run-{bridge.celery.main}"
        self._owner = bridge.app.ids.session().hex()
        self._has_started = False
        self._stored: dict[str, str] = {}
        """The stored times at the start of this tick, by key."""
        self._unsaved: dict[str, str] = {}

    def tick(self, tick: Callable[..., float | None], *args: Any, **options: Any) -> float | None:
        self._save()
        entries = {self._key(entry): entry for entry in self._scheduler.schedule.values()}
        if not self._has_started:
            self._restart_returning(entries)
            self._has_started = True
        self._load(entries)
        return tick(*args, **options)

    def is_due(self, is_due: Callable[[Any], Any], entry: Any) -> tuple[bool, float | None]:
        due, seconds = is_due(entry)
        return (False, 1) if due and not self._claim(self._key(entry)) else (due, seconds)

    def apply_entry(self, apply_entry: Callable[..., None], entry: Any, *args: Any, **options: Any) -> None:
        try:
            apply_entry(entry, *args, **options)
        finally:  # SIGTERM raises SystemExit, perhaps just after the send.
            self._unsaved[self._key(entry)] = self._scheduler.schedule[entry.name].last_run_at.isoformat()
            with suppress(*OUTAGES):  # The next tick tries again.
                self._save()

    def _key(self, entry: Any) -> str:
        return f"{self._prefix}-{entry.name}-{entry.task}"

    def _claim(self, key: str) -> bool:
        """Claim the run that follows the stored one."""
        with suppress(*OUTAGES):
            if key in self._stored:
                return self._bridge.write(partial(take_lock, f"{key}-{self._stored[key]}", self._owner, CLAIM_US))
        return False

    def _save(self) -> None:
        for key, last_run in self._unsaved.copy().items():
            self._bridge.put(key, last_run, FOREVER_US)
            del self._unsaved[key]

    def _restart_returning(self, entries: dict[str, Any]) -> None:
        """Forget the old times of entries that the previous Beat did not have. They would be overdue at once."""
        if (previous := self._bridge.get(self._prefix)) is not None:
            self._bridge.delete(*entries.keys() - json.loads(previous))
        self._bridge.put(self._prefix, json.dumps(list(entries)), FOREVER_US)

    def _load(self, entries: dict[str, Any]) -> None:
        """Give each entry its stored time. An entry without one stores its own, which may come from Beat's file."""
        self._stored = self._read(entries)
        if missing := entries.keys() - self._stored.keys():
            for key in missing:
                self._bridge.try_add(key, entries[key].last_run_at.isoformat(), FOREVER_US)
            self._stored = self._read(entries)
        for key, last_run in self._stored.items():
            set_last_run(self._scheduler, entries[key], datetime.fromisoformat(last_run))

    def _read(self, entries: dict[str, Any]) -> dict[str, str]:
        return dict(self._bridge.read(lambda store: store.read_values(list(entries))))
