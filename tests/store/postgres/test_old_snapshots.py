"""An open transaction keeps vacuum from removing old rows. Enqueues and the check for work must not read them all."""

from collections.abc import Callable, Iterator

import psycopg
import pytest

from relet.clock import HOUR, SECOND, Ids, ManualClock
from relet.job.job import NewJob
from relet.job.outcome import Ended
from relet.store.port.pending_work import PendingWork
from relet.store.port.values import SessionStats
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import LEASE_US, decide, put_new
from tests.store.postgres.conftest import Raw
from tests.store.postgres.test_notifier import BACKUP, NOW, Open, Sleeper, received

BUFFERS = "select sum(pg_stat_get_xact_blocks_fetched(oid)) from pg_class where relnamespace = 'relet'::regnamespace"


@pytest.fixture
def sleepers(open_store: Open, url: str) -> Iterator[list[Sleeper]]:
    """Provide two idle workers, beside a report that keeps its snapshot."""
    with psycopg.connect(url) as report:
        report.execute("set transaction isolation level repeatable read; select 1")
        yield [Sleeper(open_store(), name=name) for name in "ab"]


def work_in_an_earlier_hour(store: PostgresStore, raw: Raw, sleepers: list[Sleeper]) -> None:
    """Leave behind the rows of 20,000 jobs, and of workers that have fallen asleep 500 times under earlier leases."""
    ids = Ids(ManualClock(store.now() - HOUR))
    for sleeper in sleepers:
        store.enqueue([NewJob(job_id, "t") for job_id in ids.jobs(10_000)])
        while claims := sleeper.claim(1000):
            sleeper.settle(*(decide(claim, Ended.SUCCESS) for claim in claims))
    raw.execute("set synchronous_commit = off")
    for number in range(1000):
        raw.execute("update relet.session set asleep = %s, lease_until = %s", (number % 2, number))
    for sleeper in sleepers:
        sleeper.store.renew(sleeper.id, LEASE_US, SessionStats())
        assert sleeper.claim() == ()
    received(*sleepers)


def buffers_of(store: PostgresStore, call: Callable[[], object]) -> int:
    call()  # The first call also reads the indexes' roots.
    with store._db.long_transaction() as tx:
        [(before,)] = tx.connection.execute(BUFFERS)
        call()
        [(after,)] = tx.connection.execute(BUFFERS)
    return after - before


@pytest.mark.slow
def test_enqueue_skips_the_rows_of_earlier_leases(store: PostgresStore, raw: Raw, sleepers: list[Sleeper]):
    fresh = buffers_of(store, lambda: put_new(store))
    work_in_an_earlier_hour(store, raw, sleepers)

    assert buffers_of(store, lambda: put_new(store)) < 2 * fresh
    assert set().union(*received(*sleepers)) == {NOW, BACKUP}


@pytest.mark.slow
def test_check_for_work_skips_deleted_jobs_and_old_sessions(store: PostgresStore, raw: Raw, sleepers: list[Sleeper]):
    def check() -> frozenset[PendingWork]:
        return store.pending_work(SECOND, SECOND, sleepers[0].id)

    fresh = buffers_of(store, check)
    work_in_an_earlier_hour(store, raw, sleepers)

    assert buffers_of(store, check) < fresh + 10
    assert PendingWork.SESSION_CHANGED not in check()


@pytest.mark.slow
def test_idle_worker_is_preferred_to_one_that_has_reported_an_old_job(store: PostgresStore, sleepers: list[Sleeper]):
    for busy, idle in (sleepers, sleepers[::-1]):
        store.enqueue([NewJob(Ids(ManualClock(store.now() - HOUR)).job(), "t")])
        claims = busy.claim()
        assert busy.claim() == ()
        busy.store.renew(busy.id, LEASE_US, SessionStats(busy=1))
        idle.store.renew(idle.id, LEASE_US, SessionStats())
        received(busy, idle)

        put_new(store)

        assert received(busy, idle) == [{BACKUP}, {NOW}]
        busy.settle(*(decide(claim, Ended.SUCCESS) for claim in (*claims, *busy.claim())))
