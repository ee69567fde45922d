"""An in-memory store is copied from a template, but is independent of other in-memory stores."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from uuid import uuid4

import pytest

from relet.store.open import open_store
from tests.store.helpers import news, put


def rows(store, sql):
    return store.db.driver.execute(sql)


@pytest.mark.slow
def test_in_memory_stores_have_the_usual_schema_and_distinct_ids(tmp_path):
    urls = ("sqlite:///:memory:", "sqlite:///:memory:", f"sqlite:///{tmp_path}/jobs.db")
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(open_store(url))) for url in urls]

        assert len({tuple(rows(store, "select name, sql from sqlite_master")) for store in stores}) == 1
        assert len({rows(store, "select name from relet_origin")[0] for store in stores}) == len(stores)


def test_opening_memory_store_during_writes_loses_no_jobs():
    url = f"sqlite:///:memory:?name={uuid4().hex}"

    def open_and_write(jobs):
        store = open_store(url)
        put(store, *jobs)
        return store

    with ThreadPoolExecutor(8) as pool, ExitStack() as stack:
        stores = [stack.enter_context(closing(one)) for one in pool.map(open_and_write, [news(5) for _ in range(16)])]

        assert rows(stores[0], "select count(*) from relet_job") == [(80,)]
