"""Record that Celery's own Beat is alive, so that an alert can report when it has stopped."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from relet.contrib.celery.bridge import OUTAGES, Bridge
from relet.introspection.celery import wrap_tick
from relet.logs import get_logger
from relet.runtime.clock import SECOND, Clock, pause
from relet.runtime.threads import Thread
from relet.store.port.alerts import BEAT_RECORD_US


class BeatHeartbeat:
    """Writes the record from a thread, because Beat may sleep for minutes and must not wait for the store.

    The thread ends when a tick is overdue, so a Beat that hangs counts as stopped. The next tick starts it again.
    """

    def __init__(self, bridge: Bridge, clock: Clock) -> None:
        self._bridge = bridge
        self._clock = clock
        self._tick_due_at: float = 0
        self._thread: Thread | None = None
        self._has_warned = False

    def watch(self, scheduler: Any) -> None:
        """Follow the ticks of a scheduler of any class. Celery has no signal for them."""
        wrap_tick(scheduler, self._tick)

    def _tick(self, tick: Callable[..., float | None], *args: Any, **options: Any) -> float | None:
        seconds = tick(*args, **options)
        self._tick_due_at = self._clock.steady() + max(0, seconds or 0) * SECOND
        if self._thread is None or not self._thread.is_alive():
            self._thread = Thread(target=self._record_while_ticking, name="relet-beat", daemon=True)
            with suppress(RuntimeError):  # The process may have no thread to spare.
                self._thread.start()
        return seconds

    def _record_while_ticking(self) -> None:
        while self._clock.steady() < self._tick_due_at + BEAT_RECORD_US:
            self._record()
            pause(BEAT_RECORD_US)

    def _record(self) -> None:
        name = str(self._bridge.celery.main or "celery")
        try:
            self._bridge.change(lambda store: store.record_beat(name))
        except OUTAGES:
            pass  # Beat logs the outage when it sends a task.
        except Exception:  # noqa: BLE001  Beat must go on, whatever is wrong
            if not self._has_warned:
                self._has_warned = True
                get_logger("relet.celery").exception("Beat cannot record that it is alive, and will keep trying")
