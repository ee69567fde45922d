"""The SQL views that show queues and workers for monitoring."""

from pathlib import Path

from relet.clock import SECOND
from relet.store.open import open_store
from relet.store.port.store import Store
from tests.store.beds import Bed, PostgresBed, SqliteBed
from tests.store.helpers import LEASE_US, Worker, put_new

QUEUES = "select queue_name, waiting, active, delayed, dead, paused from relet.v_queues order by queue_name"
WORKERS = "select worker_id, status from relet.v_workers order by worker_id"


def test_sql_view_of_queues_lists_a_queue_that_has_only_dead_letters(store: Store, bed: Bed):
    worker = Worker(store)
    job_id = put_new(store)
    worker.bury(worker.take())
    put_new(store, queue="other")
    assert bed.rows(QUEUES) == [("default", 0, 0, 0, 1, 0), ("other", 1, 0, 0, 0, 0)]

    store.resolve_dead(job_id, True, "ann", "")

    assert bed.rows(QUEUES) == [("other", 1, 0, 0, 0, 0)]


def test_workers_view_shows_a_worker_as_active_until_its_lease_expires_or_it_exits(
    store: Store, bed: Bed, tmp_path: Path
):
    if not isinstance(bed, PostgresBed):  # Outside PostgreSQL, the view reads the host's wall clock.
        bed, store = SqliteBed(f"sqlite:///{tmp_path}/views.db"), open_store(f"sqlite:///{tmp_path}/views.db")
    Worker(store, "a ended").leave()
    Worker(store, "b active")
    lapsing = Worker(store, "c lapsed")
    bed.rows(
        f"update relet.session set lease_until = 0, renewed_at = renewed_at - {LEASE_US + SECOND} where worker like 'c%'"
    )

    assert bed.rows(WORKERS) == [("a ended", "ended"), ("b active", "active"), ("c lapsed", "lapsed")]

    lapsing.renew()
    assert bed.rows(WORKERS)[2] == ("c lapsed", "active")
    store.close()
    bed.close()
