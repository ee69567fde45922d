"""Run a second, internal worker in the same process that only sends webhooks.

Slow webhook receivers therefore cannot take capacity away from the application's jobs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from importlib.util import find_spec
from threading import Lock
from typing import Protocol

from relet.formats.names import WORKER_BYTES
from relet.rules.webhooks.webhook import QUEUE
from relet.runtime.clock import Clock
from relet.runtime.events import Emitter, ignore
from relet.settings import Settings
from relet.work.burst import BurstParts
from relet.work.maintenance import webhook_sender_tasks

SUFFIX = "/webhooks"
REQUIRED_MODULES = ("anyio", "httpcore2")


class SenderWorker(Protocol):
    """The methods of `Worker` that are needed to run the webhook sender."""

    def start(self) -> None: ...
    def burst_parts(self) -> Sequence[BurstParts]: ...
    def drain(self, grace: float) -> None: ...
    def wait(self, timeout: float) -> bool: ...


class WebhookWorker:
    """Starts the webhook sender when there is first something to send, and stops it together with the main worker."""

    def __init__(
        self, make_worker: Callable[..., SenderWorker], settings: Settings, clock: Clock, emit: Emitter
    ) -> None:
        """`make_worker` creates a worker for an app. It is passed in to avoid a circular import of `Worker`."""
        self._make_worker = make_worker
        self._settings = settings
        self._clock = clock
        self._emit = emit
        self._lock = Lock()
        self._worker: SenderWorker | None = None
        self._close_app: Callable[[], None] = ignore
        self._disabled = not (settings.webhook_slots and all(find_spec(name) is not None for name in REQUIRED_MODULES))

    def start(self) -> None:
        """Start the worker that sends webhooks, if webhooks are enabled and their dependencies are installed.

        Repeated calls do nothing.
        """
        with self._lock:
            if self._worker is None and not self._disabled:
                worker = self._create_worker()
                worker.start()
                self._worker = worker

    def _create_worker(self) -> SenderWorker:
        from relet.work.webhooks.delivery import create_delivery_app

        settings = _sender_settings(self._settings)
        clock = self._clock
        emit = self._emit
        app = create_delivery_app(settings, clock, emit)
        self._close_app = app.close
        return self._make_worker(app, settings, emit=emit, clock=clock, chores=webhook_sender_tasks)

    def burst_parts(self) -> Sequence[BurstParts]:
        """Return the webhook sender's threads, if it has started. A `--burst` worker exits only when they are idle."""
        return () if self._worker is None else self._worker.burst_parts()

    def drain(self, grace: float) -> None:
        """Take no more webhooks to send, and shut down within `grace` seconds.

        A second call can shorten the grace period.
        """
        with self._lock:
            self._disabled = True
        if self._worker is not None:
            self._worker.drain(grace)

    def wait(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the webhook worker to shut down, then close its app."""
        if self._worker is not None:
            self._worker.wait(timeout)
        self._close_app()


def _sender_settings(settings: Settings) -> Settings:
    """Derive the webhook sender's settings from the main worker's settings."""
    name = settings.worker if len(settings.worker.encode()) + len(SUFFIX) > WORKER_BYTES else settings.worker + SUFFIX
    return settings.override(
        {
            "worker": name,
            "queues": {QUEUE: 1},
            "slots": settings.webhook_slots,
            "tier": 0,
            "seat": "",
            "offers": (),
            "queue_limits": {},  # The main worker already writes the queue limits to the store.
        }
    )
