"""A read that PostgreSQL rolls back to end a deadlock is repeated."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from relet import App
from tests.support.waiting import until

WAITING = """select 1 from pg_locks join pg_database on oid = database
             where datname = current_database() and relation = %s::regclass and not granted"""


@pytest.mark.slow
def test_listing_jobs_survives_a_deadlock_with_the_removal_of_a_partition(new_migrated_pg_url: str):
    """A connection checks for a deadlock only once in each wait, so the reader must be the last to start waiting.

    The reader locks `job`, `dead` and `finished` in this order. A third connection delays it at `dead`.
    """
    url = new_migrated_pg_url
    with closing(App(url)) as app, ThreadPoolExecutor(2) as threads, psycopg.connect(url) as cleanup:
        job = app.task(name="send")(lambda: None).enqueue()
        cleanup.execute("set deadlock_timeout = '1h'")  # Only the reader notices the deadlock.
        cleanup.execute("lock table relet.finished in access exclusive mode")
        with psycopg.connect(url) as delay:
            delay.execute("lock table relet.dead in access exclusive mode")
            listed = threads.submit(app.jobs.list)
            until(lambda: delay.execute(WAITING, ["relet.dead"]).fetchone())
            removed = threads.submit(cleanup.execute, "lock table relet.job in access exclusive mode; commit")
            until(lambda: delay.execute(WAITING, ["relet.job"]).fetchone())

        removed.result()
        assert [info.id for info in listed.result()] == [job.id]
