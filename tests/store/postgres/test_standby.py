"""PostgreSQL waits for its synchronous standby only at the commit of a transaction that has written."""

import pytest

from relet.store.postgres.store import PostgresStore
from tests.store.hands import new, put
from tests.store.postgres.conftest import Raw

WITNESS = """
create table public.written (what text);
create function public.witness() returns trigger language plpgsql
    as 'begin insert into public.written values (new.what); return null; end';
create trigger witness after insert on relet.done_last for each row execute function public.witness()
"""


@pytest.mark.parametrize("key", [None, "k"])
def test_a_repeated_enqueue_commits_a_write_and_leaves_nothing(store: PostgresStore, raw: Raw, key: str | None):
    raw.execute(WITNESS)
    job = new(unique=key)
    for repeats in range(3):
        assert put(store, job) == [job.id]
        assert raw.execute("select count(*) from public.written").fetchall() == [(repeats,)]
    assert raw.execute("select what from relet.done_last").fetchall() == []
