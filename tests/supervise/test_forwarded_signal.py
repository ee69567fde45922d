"""A worker behind a launcher that forwards signals gets the supervisor's stop signal twice."""

from __future__ import annotations

import pytest

from relet.clock import ManualClock
from relet.work.signals import WorkerLifecycle
from relet.work.system import announcement
from tests.support.units import SECOND


def unstarted(clock: ManualClock) -> WorkerLifecycle:
    return WorkerLifecycle(lambda: pytest.fail("no worker is started"), clock=clock)


@pytest.mark.parametrize("request_stop", [WorkerLifecycle.terminate, WorkerLifecycle.end], ids=["SIGTERM", "SIGINT"])
@pytest.mark.parametrize("is_supervised", [True, False])
def test_prompt_repeat_of_a_stop_signal_counts_only_without_a_supervisor(monkeypatch, request_stop, is_supervised):
    monkeypatch.setenv(announcement.VARIABLE, "workers" if is_supervised else "")
    lifecycle = unstarted(ManualClock())
    request_stop(lifecycle)
    request_stop(lifecycle)
    assert lifecycle.shutdown_requests == (1 if is_supervised else 2)


def test_later_sigterm_hurries_a_supervised_worker(monkeypatch):
    monkeypatch.setenv(announcement.VARIABLE, "workers")
    clock = ManualClock()
    lifecycle = unstarted(clock)
    lifecycle.terminate()
    clock.advance(SECOND)
    lifecycle.terminate()
    assert lifecycle.is_hurried
