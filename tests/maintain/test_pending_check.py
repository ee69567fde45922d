"""Test that maintenance tasks sleep until there is pending work, and that a worker with a notifier polls rarely."""

from queue import SimpleQueue
from random import Random

import pytest

from relet.clock import ManualClock
from relet.maintain.flows import DeliverToFlows
from relet.maintain.pending_check import (
    BUSY_US,
    COUNT_PEERS_US,
    DEPTH_US,
    IDLE_AFTER_US,
    IDLE_US,
    RESERVE_SLOWDOWN,
    WATCHERS,
    PendingCheck,
)
from relet.maintain.prune import Prune
from relet.maintain.runner import MaintenanceRunner
from relet.rules.monitoring.run_stats import COLUMNS
from relet.runtime.clock import SystemClock, jitter
from relet.store.connections.connectivity import Connectivity
from relet.store.open import open_store
from relet.store.port.metrics import PendingStats
from relet.store.port.pending_work import PendingWork
from relet.work.claiming.timers import FIRST_POLL_US, FIRST_POLL_WITH_NOTIFIER_US, PollTimer
from tests.store.helpers import Worker, put_new
from tests.support.units import MS, SECOND


def test_worker_checks_for_maintenance_work_less_often_when_idle_and_more_often_when_busy():
    clock, done = ManualClock(), [0]
    store = open_store("sqlite:///:memory:", clock)
    check = PendingCheck(2 * SECOND, clock, lambda: done[0])
    assert check.run(store) == BUSY_US

    clock.advance(IDLE_AFTER_US)
    assert check.run(store) == IDLE_US
    done[0] += 1
    assert check.run(store) == BUSY_US
    store.close()


@pytest.mark.slow
def test_maintenance_task_runs_once_at_startup_and_then_only_when_it_has_work_to_do(tmp_path):
    url, clock, runs = f"sqlite:///{tmp_path}/jobs.db", SystemClock(), SimpleQueue()

    class Cued:
        name, every_us, runs_when = "cued", MS, PendingWork.HOLDS

        def run(self, store):
            runs.put(self.name)

    def look():
        runs.put("look")

    tasks = [Cued(), PendingCheck(MS, clock, look)]
    runner = MaintenanceRunner(tasks, lambda: open_store(url), clock, jitter(), Connectivity(clock, print), print)
    store = open_store(url)
    runner.start()
    try:
        assert [runs.get(timeout=30) for _ in range(30)].count("cued") == 1
        store.put_hold("shop", "7", "", None, "ann", "")
        assert "cued" in (runs.get(timeout=30) for _ in range(10_000))
    finally:
        runner.finish(30 * SECOND)
        store.close()


def test_idle_worker_polls_rarely_when_notifications_are_available():
    """It polls once soon after it becomes idle."""
    timer = PollTimer(2 * SECOND, Random(0))
    timer.has_notifier = True

    timer.record_claim(1, exhausted=True, now=0)
    assert timer.due_at() <= FIRST_POLL_US, "the store may not know yet that it sleeps"
    timer.record_claim(0, exhausted=True, now=MS)
    assert FIRST_POLL_WITH_NOTIFIER_US // 2 < timer.due_at() <= MS + FIRST_POLL_WITH_NOTIFIER_US
    timer.notify()
    assert timer.due_at() == MS


def test_idle_worker_polls_less_often_when_enough_other_workers_are_polling():
    """It speeds up when work is due or a peer leaves."""
    clock = ManualClock()
    store = open_store("sqlite:///:memory:", clock)
    worker = Worker(store)
    clock.advance(1)
    peers = [Worker(store) for _ in range(WATCHERS)]
    check = PendingCheck(2 * SECOND, clock, lambda: 0, lambda: worker.id)
    store.record_depths(DEPTH_US)
    assert check.run(store) == RESERVE_SLOWDOWN * IDLE_US

    clock.advance(2 * DEPTH_US)
    assert check.run(store) == IDLE_US, "the other workers have stopped recording the queue depths"
    store.record_depths(DEPTH_US)
    put_new(store, delay_us=RESERVE_SLOWDOWN * IDLE_US)
    assert check.run(store) == IDLE_US, "a job is due by the time of the next check"

    peers[0].leave()
    clock.advance(COUNT_PEERS_US)
    assert check.run(store) == BUSY_US
    store.close()


def test_idle_worker_leaves_cleanup_to_other_workers_if_enough_are_running():
    clock = ManualClock()
    store = open_store("sqlite:///:memory:", clock)
    worker = Worker(store)
    clock.advance(1)
    peers = [Worker(store) for _ in range(WATCHERS)]
    store.add_run_stats(PendingStats({("default", "pay"): [1] * len(COLUMNS)}, {}))
    check = PendingCheck(2 * SECOND, clock, lambda: 0, lambda: worker.id)
    check.run(store)
    assert Prune.runs_when not in check.pending

    peers[0].leave()
    clock.advance(COUNT_PEERS_US)
    check.run(store)
    assert Prune.runs_when in check.pending
    store.close()


def test_worker_with_flows_looks_every_100_ms_until_it_is_idle():
    clock = ManualClock()
    store = open_store("sqlite:///:memory:", clock)
    check = PendingCheck(2 * SECOND, clock, lambda: 0, has_flows=True)
    assert check.run(store) == DeliverToFlows.every_us == 100 * MS
    clock.advance(IDLE_AFTER_US)
    assert check.run(store) == IDLE_US
    store.close()
