"""A read that PostgreSQL rolls back to end a deadlock is repeated."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from relet import App
from tests.support.waiting import until

WAITING = "select 1 from pg_locks where relation = 'relet.finished'::regclass and not granted"


@pytest.mark.slow
def test_listing_jobs_survives_a_deadlock_with_the_removal_of_a_partition(new_migrated_pg_url: str):
    with closing(App(new_migrated_pg_url)) as app, ThreadPoolExecutor(1) as threads:
        job = app.task(name="send")(lambda: None).enqueue()
        with psycopg.connect(new_migrated_pg_url) as cleanup:
            cleanup.execute("set deadlock_timeout = '2s'")  # The server then notices the deadlock in the reader first.
            cleanup.execute("lock table relet.finished in access exclusive mode")
            listed = threads.submit(app.jobs.list)
            until(lambda: listed.done() or cleanup.execute(WAITING).fetchone())
            cleanup.execute("lock table relet.job in access exclusive mode")

        assert [info.id for info in listed.result()] == [job.id]
