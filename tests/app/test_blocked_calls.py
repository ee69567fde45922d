"""Test that a blocked call does not hold up other calls, and that `call_timeout` ends every kind of wait."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from relet import App
from relet.errors import Contended, OutcomeUnknown, StoreUnavailable
from relet.job.job import NewJob, Options
from relet.runtime.clock import pause
from relet.store.connections import commit_queue, lender
from relet.store.shared import PendingEnqueue
from tests.support.proxy import FRONTEND, PostgresProxy
from tests.support.units import MS, SECOND

MANY = 12
"""More calls than there are connections, or threads for coroutines."""


@pytest.fixture(autouse=True)
def early_spares(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lender, "SPARE_AFTER_US", MS)
    monkeypatch.setattr(lender, "CHECK_INTERVAL_US", 20 * MS)
    monkeypatch.setattr(commit_queue, "SECOND_LEADER_AFTER_US", 20 * MS)


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2 * MANY) as pool:
        yield pool


def with_timeout(app: App) -> App:
    """Lower the app's timeout, but keep its connection, which may be slow to open on a busy machine."""
    app._settings = app.settings.override({"call_timeout": "500ms"})
    return app


def submit(app: App, key: str | None = None, *, waited_us: int = 0) -> PendingEnqueue:
    pending = app._shared_store.submit([NewJob(app.ids.job(), "t", "default", options=Options(unique=key))])
    pending.request.timer.began_at -= waited_us
    return pending


def calls_of(app: App, kind: str) -> int:
    return len(app._shared_store._process_connection().lender._calls[kind])


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        pause(MS)


@pytest.mark.slow
@pytest.mark.parametrize("key", ["unique", pytest.param("idempotency_key", marks=pytest.mark.slow)])
@pytest.mark.parametrize("caller", ["coroutine", pytest.param("thread", marks=pytest.mark.slow)])
def test_other_calls_pass_many_blocked_duplicates(
    migrated_pg_url: str, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch, caller: str, key: str
) -> None:
    monkeypatch.setattr(commit_queue, "LOCK_TIMEOUT_US", 60 * SECOND)
    app = App(migrated_pg_url)

    @app.task(name="reindex")
    def reindex(shop: int) -> None: ...

    def keyed(shop: int):
        return reindex.options(**{key: str(shop)})

    def enqueue(shop: int) -> asyncio.Future:
        if caller == "thread":
            return asyncio.wrap_future(threads.submit(keyed(shop).enqueue, shop))
        return asyncio.ensure_future(keyed(shop).aenqueue(shop))

    async def main() -> None:
        held = [keyed(shop).options(tx=importer).enqueue(shop).id for shop in range(MANY)]
        duplicates = [enqueue(shop) for shop in range(MANY)]
        for shop in (-1, -2):
            assert (await (await enqueue(shop)).ainfo()).state == "ready"
        assert not any(duplicate.done() for duplicate in duplicates)
        importer.commit()
        assert [job.id for job in await asyncio.gather(*duplicates)] == held

    with app, psycopg.connect(migrated_pg_url) as importer:
        asyncio.run(main())


def test_duplicates_that_time_out_do_not_fail_the_rest_of_their_group(
    migrated_pg_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commit_queue, "LOCK_TIMEOUT_US", MS)
    monkeypatch.setattr(commit_queue, "BLOCKED_ROUND_US", MS)
    with App(migrated_pg_url) as app, psycopg.connect(migrated_pg_url) as importer:
        app.enqueue_by_name("t", {}, unique="held", tx=importer)
        free, *duplicates, plain = [submit(app, key) for key in ("free", "held", "held", None)]
        for duplicate in duplicates:
            with pytest.raises(Contended, match="Nothing was written"):
                duplicate.wait_for_commit()
        importer.rollback()
        assert {call.wait_for_commit()[0].job_id for call in (free, plain)} == {job.id.bytes for job in app.jobs.list()}


def test_sqlite_reads_go_on_while_many_writes_wait_for_the_lock(tmp_path: Path) -> None:
    async def main() -> None:
        job = await note.aenqueue()
        transaction = other.begin()
        writes = [asyncio.ensure_future(call) for _ in range(MANY) for call in (note.aenqueue(), app.aemit("paid"))]
        await asyncio.to_thread(wait_until, lambda: calls_of(app, "write") > lender.MAX_CONNECTIONS["write"])
        assert (await job.ainfo()).state == "ready"
        assert len(app.jobs.list()) == 1
        assert not any(write.done() for write in writes)
        transaction.roll_back()
        await asyncio.gather(*writes)

    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as other:
        note = app.task(name="note")(lambda: None)
        asyncio.run(main())


def test_spare_connections_are_limited_and_closed_after_the_stall(
    migrated_pg_url: str, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lender, "KEEP_SPARES_US", 0)
    with PostgresProxy(migrated_pg_url) as proxy, App(proxy.url) as app:
        job = app.enqueue_by_name("t", {})
        with psycopg.connect(migrated_pg_url) as other:
            other.execute("lock table relet.job")
            reads = [threads.submit(job.info) for _ in range(MANY)]
            wait_until(lambda: calls_of(app, "read") == MANY and proxy.open_connections() > 1)
            assert proxy.open_connections() == lender.MAX_CONNECTIONS["read"]
        assert {read.result().state for read in reads} == {"ready"}
        job.info()
        wait_until(lambda: proxy.open_connections() == 1)


def test_call_waits_for_the_shared_connection_if_the_server_refuses_another(
    migrated_pg_url: str, threads: ThreadPoolExecutor
) -> None:
    with PostgresProxy(migrated_pg_url) as proxy, App(proxy.url) as app:
        proxy.refuse_new()
        with app._shared_store.use():
            call = threads.submit(app.enqueue_by_name, "t", {})
            wait_until(lambda: app._shared_store._process_connection().lender._stalled_at)
        assert call.result().created


def test_enqueue_passes_a_stuck_commit(migrated_pg_url: str, threads: ThreadPoolExecutor) -> None:
    with App(migrated_pg_url) as app, psycopg.connect(migrated_pg_url) as other:
        first = submit(app)
        app._transaction_writer.enqueue(other, first.request.jobs, ())
        stuck = threads.submit(first.wait_for_commit)
        wait_until(lambda: first.request.is_taken)
        assert app.enqueue_by_name("t", {}).created
        assert not stuck.done()
        other.rollback()
        assert stuck.result()[0].created


def test_only_the_enqueue_whose_time_is_up_fails_with_its_group(migrated_pg_url: str) -> None:
    with App(migrated_pg_url) as app:
        old, new = submit(app, waited_us=5 * SECOND), submit(app)
        old.connection.lender.record_stall("enqueue")
        with psycopg.connect(migrated_pg_url) as other:
            other.execute("lock table relet.job")
            with pytest.raises(Contended, match="Nothing was written"):
                old.wait_for_commit()
        assert [new.wait_for_commit()[0].job_id] == [job.id.bytes for job in app.jobs.list()]


@pytest.mark.slow
def test_time_in_the_queue_counts_only_behind_a_stalled_call(tmp_path: Path) -> None:
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        assert submit(app, waited_us=60 * SECOND).wait_for_commit()[0].created
        late = submit(app, waited_us=60 * SECOND)
        late.connection.lender.record_stall("enqueue")
        with pytest.raises(Contended, match="Nothing was written"):
            late.wait_for_commit()
        app.enqueue_by_name("t", {})
        assert len(app.jobs.list()) == 2


@pytest.mark.slow
def test_call_timeout_ends_the_waits_for_sqlites_write_lock(tmp_path: Path, threads: ThreadPoolExecutor) -> None:
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, closing(app.open_store()) as other:
        with_timeout(app)
        transaction = other.begin()
        calls = (lambda: app.enqueue_by_name("t", {}), lambda: app.emit("paid"), app.transaction()(lambda: None))
        errors = [call.exception(20) for call in [threads.submit(call) for call in calls * 5]]
        transaction.roll_back()
        assert {type(error) for error in errors} == {Contended}
        assert not any(other.insights.counts().values())


@pytest.mark.slow
@pytest.mark.parametrize("pooler", [0, 1])
def test_server_reports_a_lock_before_call_timeout_leaves_the_outcome_unknown(
    migrated_pg_url: str, monkeypatch: pytest.MonkeyPatch, pooler: int
) -> None:
    monkeypatch.setattr("relet.store.postgres.connection.GRACE_US", 4 * SECOND)
    url = f"{migrated_pg_url}{'&' if '?' in migrated_pg_url else '?'}pooler={pooler}"
    with App(url) as app, psycopg.connect(migrated_pg_url) as other:
        other.execute("lock table relet.job")
        with pytest.raises(Contended, match=r"lock timeout\. Nothing was written"):
            with_timeout(app).enqueue_by_name("t", {})


@pytest.mark.slow
def test_call_timeout_on_a_silent_server_says_whether_the_job_may_be_saved(migrated_pg_url: str) -> None:
    with PostgresProxy(migrated_pg_url) as proxy, App(f"{proxy.url}?connect_timeout=1000") as app:
        proxy.trap(FRONTEND, containing=b"unanswered", when="after", action="blackhole")
        with pytest.raises(OutcomeUnknown, match="may or may not have been enqueued"):
            with_timeout(app).enqueue_by_name("unanswered", {})
        with pytest.raises(StoreUnavailable, match=r"connection timeout expired\. Nothing was written"):
            app.enqueue_by_name("t", {})
