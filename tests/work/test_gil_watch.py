"""Test which stalls explain a lost lease."""

from random import Random
from types import SimpleNamespace

import pytest

from relet.clock import ManualClock
from relet.work.claiming.config import WorkerConfig
from relet.work.gil_watch import GilWatch
from relet.work.heartbeat import Heartbeat
from tests.support.units import SECOND


@pytest.mark.parametrize(("renewed_after_s", "is_blamed"), [(0, True), (99, False)])
def test_only_the_part_of_a_stall_after_the_last_renewal_counts(monkeypatch, renewed_after_s, is_blamed):
    """The worker holds the GIL for 100 seconds, and is then frozen for as long."""
    clock = ManualClock()
    began_at = clock.steady()
    monkeypatch.setattr("relet.work.system.host.cpu_us", lambda: min(clock.steady() - began_at, 100 * SECOND))
    heartbeat = Heartbeat(WorkerConfig(), Random(0))
    heartbeat.opened(began_at + renewed_after_s * SECOND)
    watch = GilWatch(SimpleNamespace(runs={}), heartbeat, clock)
    for _ in range(2):
        watch.beat()
        clock.advance(100 * SECOND)

    assert bool(watch.explain_loss(b"session")) is is_blamed
