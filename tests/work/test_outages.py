"""Test a worker whose store becomes unavailable and then recovers."""

import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import apsw
import pytest

from relet import App, State
from relet.errors import StoreError
from tests.support.commands import migrate
from tests.support.postgres import PostgresServer
from tests.support.proxy import BACKEND, PostgresProxy
from tests.support.stored_values import REFUSED
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox, _open


@pytest.fixture
def own_sandbox(own_pg: PostgresServer, tmp_path: Path) -> Iterator[Sandbox]:
    """Provide the test app on a PostgreSQL server that only this test uses."""
    url = own_pg.url(own_pg.create_database())
    migrate(url)
    yield from _open(url, tmp_path)


@pytest.mark.slow
def test_worker_survives_restarts_of_its_store(own_sandbox: Sandbox, own_pg: PostgresServer) -> None:
    jobs = tasks.app.enqueue_many([tasks.nap.call(own_sandbox.ledger, 0.02, 0.02) for _ in range(300)])
    worker = own_sandbox.worker(slots=10, lease="3s")
    for share in (50, 150):
        until(lambda share=share: worker.status().jobs_completed > share)
        own_pg.kill()
        time.sleep(0.3)
        own_pg.start()
    until(lambda: all(_state(own_sandbox, job) is State.SUCCEEDED for job in jobs))
    assert worker.status().is_running
    assert own_sandbox.emitted("store.unavailable") or own_sandbox.emitted("store.unknown")
    until(lambda: own_sandbox.emitted("store.back"))
    assert not own_sandbox.emitted("worker.defect")


def _state(sandbox: Sandbox, job: object) -> State:
    try:
        return sandbox.row(job).state
    except Exception:
        return State.READY


@pytest.mark.slow
def test_worker_stops_its_jobs_during_a_long_store_outage_and_resumes_work_afterwards(
    own_sandbox: Sandbox, own_pg: PostgresServer
) -> None:
    worker = own_sandbox.worker(lease="1s")
    job = tasks.nap.enqueue(own_sandbox.ledger, 60, 0.1)
    until(own_sandbox.lines)
    own_pg.kill()
    until(lambda: own_sandbox.emitted("session.lost"))
    until(lambda: worker.status().active_jobs == 0)
    until(lambda: not worker.status().holds_lease)
    own_pg.start()
    until(lambda: _state(own_sandbox, job) is State.SUCCEEDED)
    assert own_sandbox.row(job).attempt == 0
    until(lambda: worker.status().holds_lease and worker.healthy)


@pytest.mark.slow
def test_outage_is_logged_once_per_second_across_all_worker_threads(
    own_sandbox: Sandbox, own_pg: PostgresServer
) -> None:
    own_sandbox.worker(lease="2s")
    until(lambda: own_sandbox.emitted("session.opened"))

    def logged_lines() -> int:
        return sum(len(own_sandbox.emitted(event)) for event in OUTAGE_EVENTS)

    began = time.monotonic()
    own_pg.kill()
    until(lambda: own_sandbox.emitted("store.unavailable"))
    time.sleep(2.1)  # The worker measures the outage from the first failure that it sees.
    until(lambda: own_sandbox.emitted("session.lost"))
    until(lambda: logged_lines() >= 2)
    assert logged_lines() <= time.monotonic() - began + 2, "and perhaps one answer that was lost on the way"
    own_pg.start()
    until(lambda: own_sandbox.emitted("store.back"))
    assert float(own_sandbox.emitted("store.back")[0]["after"].removesuffix("s")) > 2


OUTAGE_EVENTS = ("store.unavailable", "store.unknown", "lease.late", "chore.failed", "store.refused")


@pytest.mark.slow
def test_worker_waits_for_store_that_is_down_at_startup(own_sandbox: Sandbox, own_pg: PostgresServer) -> None:
    job = tasks.add.enqueue(1, 2)
    own_pg.kill()
    worker = own_sandbox.worker()
    until(lambda: own_sandbox.emitted("store.unavailable"))
    assert worker.status().is_running
    own_pg.start()
    until(lambda: _state(own_sandbox, job) is State.SUCCEEDED)


@pytest.mark.slow
def test_worker_can_stop_while_the_database_is_down(own_sandbox: Sandbox, own_pg: PostgresServer) -> None:
    worker = own_sandbox.worker(lease="1s")
    until(lambda: own_sandbox.emitted("session.opened"))
    tasks.nap.enqueue(own_sandbox.ledger, 60)
    until(own_sandbox.lines)
    own_pg.kill()
    worker.stop()
    assert worker.wait(WAIT_SECONDS)
    own_pg.start()


@pytest.fixture
def proxied(migrated_pg_url: str, tmp_path: Path) -> Iterator[tuple[Sandbox, PostgresProxy]]:
    """Provide the test app with a proxy in front of PostgreSQL. The test's own store connection also uses the proxy."""
    with PostgresProxy(migrated_pg_url) as proxy:
        for sandbox in _open(proxy.url, tmp_path):
            yield sandbox, proxy
            proxy.restore()


@pytest.mark.slow
def test_worker_finds_and_runs_jobs_that_it_claimed_in_a_lost_reply(proxied: tuple[Sandbox, PostgresProxy]) -> None:
    """The lease is too long to expire, so the jobs can only finish if the worker asks the store what it has claimed."""
    sandbox, proxy = proxied
    jobs = tasks.app.enqueue_many([tasks.nap.call(sandbox.ledger, 0, 0) for _ in range(5)])
    reply_with_jobs = proxy.trap(BACKEND, kind=b"D", containing=sandbox.ledger.encode())
    sandbox.worker(slots=10, lease="10m", heartbeat="1s")
    assert reply_with_jobs.sprung.wait(WAIT_SECONDS)  # Reading a job any earlier could fire the trap too.
    rows = [sandbox.ended(job) for job in jobs]
    assert [(row.state, row.epoch) for row in rows] == [(State.SUCCEEDED, 1)] * 5
    assert sandbox.emitted("store.unknown")
    assert not sandbox.emitted("worker.defect")
    assert not sandbox.emitted("session.lost")


@pytest.mark.slow
def test_no_job_gets_stuck_when_connections_drop_at_arbitrary_replies(proxied: tuple[Sandbox, PostgresProxy]) -> None:
    """A cut may hit a read, a heartbeat or a commit, so the test checks only what must hold after any of them."""
    sandbox, proxy = proxied
    jobs = tasks.app.enqueue_many([tasks.nap.call(sandbox.ledger, 0.01, 0.01) for _ in range(200)])
    worker = sandbox.worker(slots=10, lease="10m", heartbeat="1s")
    until(lambda: worker.status().jobs_completed > 5)
    for nth in range(1, 13):
        trap = proxy.trap(BACKEND, nth, kind=b"C")
        trap.sprung.wait(2)
    until(lambda: all(_state(sandbox, job) is State.SUCCEEDED for job in jobs))
    assert not sandbox.emitted("worker.defect")
    assert not sandbox.emitted("session.lost")
    until(lambda: worker.status().active_jobs == 0)


def test_worker_gives_up_its_lease_in_time_when_the_network_drops_all_packets(
    proxied: tuple[Sandbox, PostgresProxy],
) -> None:
    """Connections stay open but deliver nothing.

    The heartbeat hangs in its call, so the watchdog fences the session.
    """
    sandbox, proxy = proxied
    worker = sandbox.worker(lease="2s")  # The lease must end before an attempt to connect times out.
    job = tasks.nap.enqueue(sandbox.ledger, 60, 0.1)
    until(sandbox.lines)
    proxy.blackhole()
    until(lambda: sandbox.emitted("session.lost"))
    assert worker._heartbeat_thread.session_id is not None, "the heartbeat is still waiting for its reply"
    proxy.restore()
    until(lambda: _state(sandbox, job) is State.SUCCEEDED)
    assert len(sandbox.emitted("session.lost")) == 1, "the heartbeat must not report the loss again"


@pytest.mark.slow
def test_sqlite_being_locked_by_another_writer_is_recorded_as_a_store_outage_not_a_worker_failure(
    sandbox: Sandbox,
) -> None:
    _start_two_workers(sandbox)
    blocker = apsw.Connection(sandbox.url.removeprefix("sqlite:///"))
    blocker.set_busy_timeout(int(WAIT_SECONDS * 1000))
    began = time.monotonic()
    blocker.execute("begin immediate")  # pyright: ignore[reportUnknownMemberType]  apsw says so
    time.sleep(OUTAGE_S)
    blocker.execute("rollback")  # pyright: ignore[reportUnknownMemberType]
    blocker.close()
    sandbox.ended(tasks.nap.enqueue(sandbox.ledger, 0, 0))  # The outage lasts until a worker has written again.
    _assert_outage_recorded(sandbox, began)


@pytest.mark.slow
def test_database_restart_is_recorded_as_a_store_outage_not_as_a_worker_failure(
    own_sandbox: Sandbox, own_pg: PostgresServer
) -> None:
    _start_two_workers(own_sandbox)
    began = time.monotonic()
    own_pg.kill()
    time.sleep(OUTAGE_S)
    own_pg.start()
    until(lambda: len(own_sandbox.emitted("session.opened")) >= 4)  # For a worker, the outage lasts until it is back.
    _assert_outage_recorded(own_sandbox, began)


OUTAGE_S = 8
"""The duration of an outage in seconds, which is longer than the lease."""


def _start_two_workers(sandbox: Sandbox) -> None:
    """Start two workers, run a job, and wait until its queue is monitored for outages."""
    for name in ("one", "two"):
        sandbox.worker(worker=name, lease="3s")
    until(lambda: len(sandbox.emitted("session.opened")) >= 2)
    sandbox.ended(tasks.nap.enqueue(sandbox.ledger, 0, 0))
    until(lambda: sandbox.store.insights.watched_queues(0)[1])


def _assert_outage_recorded(sandbox: Sandbox, began: float) -> None:
    """Assert that the outage is recorded only once, although both workers experienced it."""
    shortest_us = 0.5 * OUTAGE_S * SECOND
    longest_us = 1.5 * (time.monotonic() - began) * SECOND

    def is_only_outage() -> bool:
        with suppress(StoreError):
            _, (queue,) = sandbox.store.insights.watched_queues(0)
            found = [
                (one.because, shortest_us <= (one.ended_at or 0) - one.began_at <= longest_us) for one in queue.outages
            ]
            return found == [(REFUSED, True)]
        return False

    until(is_only_outage)
    time.sleep(2)  # Give the other worker time to report the outage too.
    until(is_only_outage)  # A second outage shows for a moment while both workers are opening new sessions.


@pytest.mark.slow
def test_job_goes_on_through_a_silent_outage_with_a_grace(proxied: tuple[Sandbox, PostgresProxy]) -> None:
    sandbox, proxy = proxied
    worker = sandbox.worker(lease="2s", outage_grace="10m")
    job = tasks.wait_for_signal.enqueue(sandbox.ledger)
    until(sandbox.lines)
    proxy.blackhole()
    until(lambda: sandbox.emitted("lease.overdue"))
    assert (worker.status().holds_lease, worker.status().active_jobs) == (False, 1)

    proxy.restore()
    until(lambda: worker.status().holds_lease)
    sandbox.let_jobs_finish()
    assert (sandbox.ended(job).state, sandbox.lines()) == (State.SUCCEEDED, ["started"])
    assert sandbox.ended(tasks.add.enqueue(1, 2)).state is State.SUCCEEDED
    assert not sandbox.emitted("session.lost")


@pytest.mark.slow
def test_worker_with_a_grace_stops_a_job_that_was_taken_during_its_outage(
    proxied: tuple[Sandbox, PostgresProxy], migrated_pg_url: str
) -> None:
    sandbox, proxy = proxied
    sandbox.worker(lease="2s", outage_grace="10m")
    job = tasks.nap.enqueue(sandbox.ledger, 600, 0)
    until(sandbox.lines)
    proxy.refuse()
    with closing(App(migrated_pg_url).open_store()) as store:
        until(store.reclaim_expired)
    assert not sandbox.emitted("lease.lost")

    proxy.restore()
    until(lambda: _state(sandbox, job) is State.SUCCEEDED)
    assert sandbox.emitted("lease.lost")
    assert [line.split()[:2] for line in sandbox.lines()] == [["started", "1"], ["started", "2"], ["ended", "2"]]
