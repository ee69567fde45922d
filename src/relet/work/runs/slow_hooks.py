"""Warn of an `around_worker` hook that does not reach its `yield`, in the worker or in one of its children."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from threading import Event

from relet.app.tasks.hooks import Hook
from relet.formats.duration import format_us
from relet.runtime.clock import MINUTE, SECOND
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread

SLOW_AFTER_US = MINUTE


class SlowChildHooks:
    """Names each hook once, however many children it blocks."""

    def __init__(self, emit: Emitter) -> None:
        self._emit = emit
        self._reported: set[str] = set()

    def check(self, hook_name: str, waited_us: int) -> None:
        if waited_us >= SLOW_AFTER_US and hook_name not in self._reported:
            self._reported.add(hook_name)
            self._emit("worker.child_hook_slow", hook=hook_name, after=format_us(SLOW_AFTER_US))


@contextmanager
def watch_own_hook(emit: Emitter, hook: Hook) -> Generator[None]:
    """Warn if the block, which starts this hook in the worker's own process, takes too long."""
    has_ended = Event()

    def warn_if_slow() -> None:
        if not has_ended.wait(SLOW_AFTER_US / SECOND):
            emit("worker.hook_slow", hook=hook.name, after=format_us(SLOW_AFTER_US))

    Thread(target=warn_if_slow, name="relet-hook-watch", daemon=True).start()
    try:
        yield
    finally:
        has_ended.set()
