"""Test unique keys in PostgreSQL transactions whose isolation level hides the jobs that were committed meanwhile."""

from contextlib import closing, contextmanager

import psycopg
import pytest

from relet import App
from tests.store.contract.test_waits import run_all
from tests.store.helpers import Worker


@pytest.fixture
def app(kept_pg_url):
    with App(kept_pg_url) as made:
        yield made


@pytest.fixture
def store(app):
    with closing(app.open_store()) as opened:
        yield opened


@pytest.fixture
def sync(app):
    @app.task(name="t", unique="account:{account}")
    def sync(account: int) -> None: ...

    return sync


@pytest.fixture(params=["repeatable read", "serializable"])
def old_snapshot(request, kept_pg_url):
    @contextmanager
    def begin():
        with psycopg.connect(kept_pg_url) as connection:
            connection.execute(f"set transaction isolation level {request.param}")
            connection.execute("select 1")
            yield connection

    return begin


ENQUEUES = {
    "one": lambda app, task, tx: task.options(tx=tx).enqueue(1),
    "many": lambda app, task, tx: app.enqueue_many([task.call(1), task.call(1)], tx=tx)[0],
    "ordered": lambda app, task, tx: task.options(tx=tx, order="line").enqueue(1),
    "tenant": lambda app, task, tx: task.options(tx=tx, fair_by="acme").enqueue(1),
}


@pytest.mark.parametrize("kind", ENQUEUES)
def test_unique_jobs_do_not_overlap_when_one_is_enqueued_from_an_old_snapshot(app, store, sync, old_snapshot, kind):
    """The enqueuing transaction began before the other job existed, so it cannot see that job."""
    worker = Worker(store)
    with old_snapshot() as tx:
        sync.enqueue(1)
        first = worker.take()
        sync.options(rerun=True).enqueue(1)
        worker.end(first)
        rerun = worker.take()
        late = ENQUEUES[kind](app, sync, tx)

    assert run_all(store) == []
    worker.end(rerun)
    assert run_all(store) == [late.id.bytes]


def test_checking_for_duplicates_does_not_change_when_a_job_is_due(store, sync, old_snapshot):
    with old_snapshot() as tx:
        due = sync.options(tx=tx).enqueue(1)
        delayed = sync.options(tx=tx, delay="1h").enqueue(2)

    assert run_all(store) == [due.id.bytes]
    assert delayed.info().state == "scheduled"
