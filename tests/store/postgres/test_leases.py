"""Lease checks stay cheap while an old open transaction keeps vacuum from removing the rows of finished claims."""

from collections.abc import Callable, Iterator

import psycopg
import pytest

from relet.job.outcome import Ended
from relet.store.db.db_connection import Tx
from relet.store.port.store import KnownClaims
from relet.store.port.values import SessionStats, SessionStatus
from relet.store.postgres import store as postgres_store
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import IDS, LEASE_US, Worker, decide, news, put
from tests.store.postgres.conftest import Raw

ENDED = 3_000


@pytest.fixture
def pinned(url: str) -> Iterator[None]:
    """Keep a transaction with an old snapshot open, which blocks vacuum."""
    with psycopg.connect(url) as program:
        program.execute("set transaction isolation level repeatable read")
        program.execute("select count(*) from relet.running")
        yield


@pytest.fixture
def worker(pinned: None, store: PostgresStore) -> Worker:
    """Provide a worker that has finished many jobs since vacuum was blocked."""
    busy = Worker(store)
    put(store, *news(ENDED))
    for _ in range(3):
        busy.settle(*[decide(claim, Ended.SUCCESS) for claim in busy.claim(1000)])
    return busy


def pages_read(store: PostgresStore, raw: Raw, call: Callable[[], object]) -> int:
    """Return how many pages of the `running_session` index were read during `call`."""
    before = _pages(store, raw)
    call()
    return _pages(store, raw) - before


def _pages(store: PostgresStore, raw: Raw) -> int:
    if raw.info.server_version < 150_000:
        pytest.skip("PostgreSQL 14 cannot publish statistics on demand")
    store._db.wire.command(b"select pg_stat_force_next_flush()")
    store.now()
    sql = "select idx_blks_hit + idx_blks_read from pg_statio_user_indexes where indexrelname = 'running_session'"
    (pages,) = raw.execute(sql).fetchone() or (0,)
    return int(str(pages))


@pytest.mark.slow
def test_check_for_running_jobs_does_not_scan_finished_jobs(worker: Worker, store: PostgresStore, raw: Raw):
    put(store, *news(2))
    known = [(claim.job_id, claim.epoch) for claim in worker.claim()]

    assert pages_read(store, raw, lambda: [store.poll_session(worker.id, known) for _ in range(20)]) == 0
    assert pages_read(store, raw, lambda: [store.poll_session(worker.id) for _ in range(20)]) > 20 * ENDED / 400


@pytest.mark.slow
def test_lease_check_returns_only_the_jobs_that_the_worker_still_holds(worker: Worker, store: PostgresStore):
    put(store, *news(3))
    first, second, third = worker.claim()
    worker.end(second)
    known = [(first.job_id, 1), (second.job_id, 1), (third.job_id, 7), (IDS.job(), 1)]

    assert store.poll_session(worker.id, known).held == ((first.job_id, 1),)
    assert store.poll_session(worker.id, []).held == ()
    assert set(store.poll_session(worker.id).held) == {(first.job_id, 1), (third.job_id, 1)}
    assert store.renew(worker.id, LEASE_US, SessionStats(), known).held == store.poll_session(worker.id).held


@pytest.mark.slow
def test_worker_is_not_told_that_it_owns_a_job_of_another_worker(
    worker: Worker, open_store: Callable[..., PostgresStore]
):
    other = Worker(open_store(), "other")
    put(worker.store, *news(1))
    claim = worker.take()

    assert other.store.poll_session(other.id, [(claim.job_id, claim.epoch)]).held == ()


def test_lease_is_renewed_even_if_the_query_for_running_jobs_times_out(
    store: PostgresStore, raw: Raw, monkeypatch: pytest.MonkeyPatch
):
    worker = Worker(store)
    put(store, *news(2))
    claim, _ = worker.claim()
    monkeypatch.setattr(postgres_store, "LIST_CLAIMS_TIMEOUT_MS", 50)
    read_session_state = postgres_store.read_session_state

    def unlock_for_the_fallback(tx: Tx, session_id: bytes, known: KnownClaims = None) -> SessionStatus:
        if known is not None:
            raw.execute("rollback")
        return read_session_state(tx, session_id, known)

    monkeypatch.setattr(postgres_store, "read_session_state", unlock_for_the_fallback)
    # Only the timeout of the listing can end its wait for the lock.
    store.db.wire.command(b"set lock_timeout = 0; set statement_timeout = 0")
    raw.execute("begin; lock table relet.running in access exclusive mode")
    renewed = store.renew(worker.id, LEASE_US, SessionStats(busy=2), [(claim.job_id, claim.epoch)])

    assert renewed.live
    assert renewed.held == ((claim.job_id, claim.epoch),)
    assert raw.execute("select busy from relet.session").fetchone() == (2,)


@pytest.mark.slow
def test_running_jobs_are_requeued_if_their_worker_record_was_deleted(worker: Worker, raw: Raw, store: PostgresStore):
    put(store, *news(4))
    orphans = [Worker(store, f"w{n}") for n in range(3)]
    for orphan in orphans:
        orphan.take()
    for orphan in orphans[:2]:
        raw.execute("delete from relet.session where id = %s::uuid", (orphan.id.hex(),))

    found = {gone.session_id for gone in store.reclaim_expired()}

    assert found == {orphan.id for orphan in orphans[:2]}
    assert store.ranks(()) == [("default", -1)]
