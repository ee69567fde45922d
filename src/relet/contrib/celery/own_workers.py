"""Notice Celery's own worker and Beat, which an application may still start in its tests or to drain its broker."""

from __future__ import annotations

from typing import Any

from relet.introspection.celery import drop_connections, signals, testing_worker
from relet.logs import get_logger
from relet.work.system.announcement import announce_worker


class OwnWorkers:
    """Follows the signals of one application's own workers."""

    def __init__(self, celery: Any) -> None:
        self._celery = celery
        self.is_testing = False
        """True while a test runs a worker through `celery.contrib.testing`. That worker reads only the broker."""
        key = f"relet-{id(self)}"  # Older Celery versions take the methods of two instances for one receiver.
        testing_worker.test_worker_starting.connect(self._on_test_worker, dispatch_uid=key)
        testing_worker.test_worker_stopped.connect(self._on_test_worker, dispatch_uid=key)
        signals.worker_ready.connect(self._on_worker_ready, dispatch_uid=key)
        signals.beat_init.connect(self._on_beat_init, dispatch_uid=key)

    def _on_test_worker(self, signal: Any, **_details: object) -> None:
        # The worker may belong to another application on the same broker, as that of Celery's pytest fixture does.
        self.is_testing = signal is testing_worker.test_worker_starting
        drop_connections(self._celery)

    def _on_worker_ready(self, sender: Any, **_details: object) -> None:
        if self._is_own(sender) and not self.is_testing:
            announce_worker(self._celery.relet_adapter.bridge.app.settings.grace_us)
            get_logger("relet.celery").warning(
                "this is Celery's worker, which only drains broker_url. New tasks go to Relet, and need `relet worker`"
            )

    def _on_beat_init(self, sender: Any, **_details: object) -> None:
        if self._is_own(sender):
            get_logger("relet.celery").warning(
                "Relet's workers also run the periodic tasks, so each would run twice. Stop `celery beat`"
            )

    def _is_own(self, sender: object) -> bool:
        """Return whether Celery has sent a signal for this application. Relet's worker sends the same signals."""
        adapter = self._celery.relet_adapter
        return getattr(sender, "app", None) is self._celery and not (adapter.is_main_process or adapter.has_loader)
