"""Test how many statements an idle worker sends to PostgreSQL, and that it still reacts in time.

The test drives the worker step by step instead of starting its threads.
"""

# pyright: reportPrivateUsage=false

from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from relet import App
from relet.clock import ManualClock
from relet.maintain.pending_check import IDLE_AFTER_US, LATE_US
from relet.rules.costs.budget import rule_of
from relet.settings import Settings
from relet.work.worker import Worker
from tests.store import helpers
from tests.store.beds import BEGINNING, PostgresBed
from tests.support.postgres import Databases
from tests.support.proxy import FRONTEND, PostgresProxy
from tests.support.units import HOUR, MINUTE, MS, SECOND
from tests.support.waiting import until

TICK_US = 100 * MS


class IdleWorker:
    """A worker whose threads are not started, on a store that already contains some history."""

    def __init__(self, bed: PostgresBed, proxy: PostgresProxy, folder: Path) -> None:
        self.bed, self.proxy, self.store, self.clock = bed, proxy, bed.open(), ManualClock(BEGINNING)
        self.events: list[str] = []
        self._leave_a_history()
        self.app = App(proxy.url)
        self.app.task(name="never")(lambda: None)
        self.app.settings = Settings.load(code={"url": proxy.url, "lock_dir": str(folder)}, env={}, cwd=folder)
        self.worker = Worker(self.app, self.app.settings, emit=self._heard, clock=self.clock)

    def _heard(self, event: str, /, **_: object) -> None:
        self.events.append(event)

    def _leave_a_history(self) -> None:
        former = helpers.Worker(self.store)
        helpers.put(self.store, *helpers.news(2), helpers.new(delay_us=2 * HOUR))
        former.end(former.take())
        former.bury(former.take())
        self.store.count_ends(10)
        self.store.set_budget("b", rule_of("b", "5 USD/day", queue="default"), "ann")
        former.leave()
        self.bed.rows("insert into relet.inbox (task) values ('of another worker')")
        self.store.close_queue("drained", "ann", "")
        self.bed.rows("""insert into relet.inbox (task, options) values ('never', '{"queue": "drained"}')""")
        self.bed.advance(HOUR)

    def idle(self, us: int) -> None:
        """Advance the clock by `us`, running the steps of the worker's threads at each tick."""
        heartbeat, consumer, maintenance = (
            self.worker._heartbeat_thread,
            self.worker._consumer_thread,
            self.worker._maintenance,
        )
        for _ in range(us // TICK_US):
            self.clock.advance(TICK_US)
            self.bed.advance(TICK_US)
            for thread in (heartbeat, consumer, consumer):
                thread._wake.set()  # Prevent the step from sleeping.
                thread._step()
            while min(maintenance._due.values()) <= self.clock.steady():
                task = maintenance._tasks[maintenance._next() or ""]
                maintenance._schedule(task, maintenance.run_once(task))

    def close(self) -> None:
        self.worker._heartbeat_thread._close()
        self.worker._maintenance._close()
        self.worker._consumer_thread._finished = self.worker._watchdog._finished = True
        self.worker._consumer_thread._serve()
        self.worker._watchdog._serve()
        self.app.close()


@pytest.fixture
def idler(pg: Databases, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[IdleWorker]:
    bed, start = PostgresBed(pg), Thread.start
    monkeypatch.setattr(Thread, "start", lambda thread: None if thread.name.startswith("relet-") else start(thread))
    with PostgresProxy(bed.url) as proxy:
        made = IdleWorker(bed, proxy, tmp_path)
        made.worker.start()
        made.idle(IDLE_AFTER_US + 5 * SECOND)
        yield made
        made.close()
    bed.drop()


@pytest.mark.slow
def test_idle_worker_sends_under_300_statements_per_minute_and_stays_responsive(idler: IdleWorker):
    store = idler.store
    idler.proxy.forget()
    idler.idle(MINUTE)
    sent = [kind for kind in idler.proxy.kinds(FRONTEND) if kind in (b"E", b"Q")]
    assert 100 < len(sent) < 300
    assert store.now() - (store.insights.health_report(idler.app.settings.health_rules).looked_at or 0) < 7 * SECOND

    job = helpers.put_new(store, delay_us=2 * SECOND)
    idler.idle(2 * SECOND + TICK_US)
    assert idler.bed.rows("select job_id from relet.ready") == [(job,)]

    store.request_worker_exit(idler.worker.status().session_id, "drain")
    idler.idle(SECOND + LATE_US + TICK_US)
    assert "worker.asked" in idler.events
    assert not {"worker.defect", "chore.failed"}.intersection(idler.events)


@pytest.mark.slow
def test_worker_opens_more_than_two_connections_only_while_it_needs_them(idler: IdleWorker):
    worker = idler.worker
    heartbeat_us = worker.settings.heartbeat_us
    until(lambda: idler.proxy.open_connections() == 2)

    with worker._maintenance.lend_store(0):  # A maintenance task occupies the shared connection.
        idler.clock.advance(heartbeat_us)
        worker._heartbeat_thread._step()
    assert worker._heartbeat_thread.heartbeat.accepted_at == idler.clock.steady()
    worker._heartbeat_thread.check_session()
    worker._heartbeat_thread._step()
    assert idler.proxy.open_connections() == 3

    for _ in range(2):
        for effects in [worker._effect_connections.begin(worker.status().session_id, None) for _ in range(6)]:
            effects.roll_back()
    assert idler.proxy.open_connections() == 9

    for _ in range(2):
        idler.clock.advance(heartbeat_us)
        worker._heartbeat_thread._step()
    until(lambda: idler.proxy.open_connections() == 2)
