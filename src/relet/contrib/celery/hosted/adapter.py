"""The adapter of an application that has Relet's loader."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from relet.app import App
from relet.contrib.celery.adapter import CeleryAdapter
from relet.contrib.celery.hosted.beat_heartbeat import BeatHeartbeat
from relet.contrib.celery.hosted.other_brokers import find_other_brokers, warn_of_other_brokers
from relet.contrib.celery.hosted.pool import note_result
from relet.contrib.celery.hosted.revoke_marks import RevokeMarks
from relet.contrib.celery.hosted.run import HostedRun
from relet.contrib.celery.tasks import declare_tasks
from relet.introspection.celery import signals
from relet.operations.doctor.findings import Findings
from relet.runtime.clock import SystemClock
from relet.settings import Settings

if TYPE_CHECKING:
    from relet.contrib.celery.hosted.step import ReletStep


class HostedAdapter(CeleryAdapter):
    """Leaves periodic tasks to `celery beat`. Inside Celery's worker, it also leaves the pool and the signals to Celery."""

    has_loader = True

    def __init__(self, celery: Any, store: App | str | None) -> None:
        super().__init__(celery, store)
        self.step: ReletStep | None = None
        """The boot step, if this process is Celery's worker or one of its children."""
        self._has_sent = False
        signals.task_postrun.connect(note_result)
        # Older Celery versions take the methods of two instances for one receiver.
        signals.beat_init.connect(self._on_beat_init, dispatch_uid=f"relet-beat-{id(self)}")

    def _on_beat_init(self, sender: Any, **_details: object) -> None:
        if getattr(sender, "app", None) is self._celery:
            BeatHeartbeat(self.bridge, SystemClock()).watch(sender.scheduler)

    def findings(self) -> Findings:
        yield from super().findings()
        yield from find_other_brokers(self._celery.loader_cls)

    def note_send(self) -> None:
        """Warn at the first send if another Celery object names another broker."""
        if not self._has_sent:
            self._has_sent = True
            warn_of_other_brokers(self._celery)

    def _declare(self) -> None:
        if self.step is None:
            declare_tasks(self.bridge, self._variables, in_processes=self._uses_processes)
        else:
            new_run = partial(HostedRun, self.step.loop, self.step.gate, RevokeMarks(self.bridge))
            declare_tasks(self.bridge, {}, in_processes=False, hosted_run=new_run, default_limits=self.step.time_limits)

    def prepare_worker(self, settings: Settings) -> Settings:
        if self.step is None:
            return super().prepare_worker(settings)
        self._declare()  # Boot steps may have added tasks.
        pool = self.step.loop.consumer.pool
        return self._with_defaults(settings, shares_gil=not (pool.uses_semaphore or pool.is_green))

    def on_event(self, event: str, /, **fields: object) -> None:
        if self.step is None:
            super().on_event(event, **fields)
