"""An enqueue succeeds while today's partition is being attached, as happens after some days without a worker."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from relet import App, State
from relet.store.postgres.open import migrate_postgres
from tests.support.waiting import until


@pytest.mark.slow
def test_enqueue_is_repeated_if_its_partition_is_attached_meanwhile(pg_url):
    migrate_postgres(pg_url)
    with App(pg_url) as app, psycopg.connect(pg_url) as maintenance, ThreadPoolExecutor(1) as pool:
        days = "select tablename from pg_tables where schemaname = 'relet' and tablename ~ '^job_[0-9]'"
        for (day,) in maintenance.execute(days).fetchall():
            maintenance.execute(f"drop table relet.{day}")
        maintenance.commit()
        assert maintenance.execute("select relet.ensure_partitions()").fetchone()[0] > 0
        enqueued = pool.submit(app.enqueue_by_name, "mail", {})
        waiting = "select from pg_locks where not granted and relation = 'relet.job_other'::regclass"
        until(lambda: maintenance.execute(waiting).fetchall() or enqueued.done())
        maintenance.commit()

        assert enqueued.result().info().state is State.READY
