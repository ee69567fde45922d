"""Check the round trips and the locking of fair-share (per-tenant) enqueues on PostgreSQL."""

from collections.abc import Callable

import psycopg

from relet import App
from relet.job.job import NewJob, Options
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, new, news, put
from tests.store.interleavings.stepping import Stepper
from tests.store.postgres.conftest import Raw

Open = Callable[[], PostgresStore]


def jobs_of(tenant: str, count: int = 1) -> list[NewJob]:
    """Build `count` jobs for the tenant."""
    return news(count, options=Options(fair=tenant))


def statements(store: PostgresStore, jobs: list[NewJob]) -> list[str]:
    """Enqueue the jobs and return the names of the statements that were sent."""
    stepper = Stepper(store)
    put(store, *jobs)
    return [name for name in stepper.statements if name not in ("begin", "commit")]


def test_thousand_jobs_of_one_tenant_are_enqueued_in_one_statement(store: PostgresStore):
    put(store, *jobs_of("a"))
    assert len(statements(store, jobs_of("a", 1000))) == 1


def test_jobs_of_many_tenants_are_enqueued_in_one_statement(store: PostgresStore):
    assert len(statements(store, [job for n in range(200) for job in jobs_of(f"t{n}", 3)])) == 1


def test_jobs_without_a_tenant_are_enqueued_in_one_statement(store: PostgresStore):
    assert statements(store, news(1, queue="plain")) == ["enqueue_one"]
    assert len(statements(store, news(1000, queue="plain"))) == 1


def test_uncommitted_enqueue_does_not_block_other_enqueues_for_the_same_tenant(url: str, store: PostgresStore):
    with App(url) as app, psycopg.connect(url) as caller:

        @app.task(name="t", fair_by="{customer}")
        def t(customer: str) -> None: ...

        t.enqueue("a")
        lent = t.options(tx=caller).enqueue("a")
        put(store, *jobs_of("a"), *jobs_of("b"))  # This would hang if the caller's transaction held the tenant's lock.
        worker = Worker(store)
        assert len(worker.claim(10)) == 3
        caller.commit()
        store.resolve_dependencies(100)
        assert worker.take().job_id == lent.id.bytes


def test_large_enqueue_keeps_the_jobs_of_each_tenant_in_order(open_store: Open, raw: Raw):
    """Rows of `share` are locked in order, also by a call of more jobs than one statement writes."""
    jobs = [job for n in range(1500) for tenant in ("b", "a") for job in jobs_of(tenant)]
    put(open_store(), *jobs)
    held = raw.execute("select tenant, count(*), min(seq) from relet.ready group by 1 order by 1").fetchall()
    assert [row[:2] for row in held] == [("a", 1500), ("b", 1500)]
    order = raw.execute("select job_id from relet.ready where tenant = 'a' order by seq").fetchall()
    assert [row[0].bytes for row in order] == [job.id for job in jobs if job.options.fair == "a"]


def test_enqueue_locks_unique_keys_before_tenant_rows_to_avoid_deadlocks(store: PostgresStore):
    """With this lock order, a transaction that holds a share never waits for a unique key."""
    put(store, *jobs_of("a"))
    names = statements(store, [*jobs_of("a"), new(options=Options(unique="k", fair="b")), *news(1, queue="plain")])
    assert names.index("bulk_take") < min(place for place, name in enumerate(names) if "placed" in name)
    assert sum("placed" in name for name in names) == 1
