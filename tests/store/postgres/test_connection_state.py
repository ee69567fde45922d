"""Run the store with minimal privileges, with effect transactions, after a fork, and next to a paused process."""

from collections.abc import Callable, Iterator

import psycopg
import pytest
from packaging.version import Version

from relet.errors import OutcomeUnknown, StoreUnavailable
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.port.values import JobUpdates
from relet.store.postgres.connection import DEADLINE_US
from relet.store.postgres.open import open_postgres
from relet.store.postgres.store import PostgresStore
from tests.store.helpers import Worker, decide, news, put, put_new
from tests.store.postgres.conftest import Raw

Open = Callable[..., PostgresStore]

RIGHTS = """
create role relet_test_worker login;
grant usage on schema relet to relet_test_worker;
grant select, insert, update, delete on all tables in schema relet to relet_test_worker;
grant usage on all sequences in schema relet to relet_test_worker;
"""


@pytest.fixture
def restricted_url(url: str, raw: Raw) -> Iterator[str]:
    """Provide the URL of a user who may only read and write rows."""
    raw.execute(RIGHTS.encode())
    yield url.replace("postgres@", "relet_test_worker@")
    raw.execute("drop owned by relet_test_worker")
    raw.execute("drop role relet_test_worker")


@pytest.mark.slow
def test_database_user_who_may_only_read_and_write_rows_can_run_jobs_and_prune_old_partitions(
    restricted_url: str, raw: Raw
):
    store = open_postgres(restricted_url)
    worker = Worker(store)
    put(store, *news(3))
    assert worker.settle(*[decide(claim, Ended.SUCCESS) for claim in worker.claim(3)]) == (SettleAnswer.ACCEPTED,) * 3
    raw.execute(
        "create or replace function relet.now_us() returns bigint language sql volatile"
        " as $$ select (extract(epoch from clock_timestamp()) * 1000000)::bigint + 10 * 86400000000 $$"
    )
    for _ in range(4):
        store.prune(1, 1, 100)

    assert raw.execute("select count(*) from relet.job").fetchone() == (0,)
    put_new(store)
    days = raw.execute("select count(*) from pg_inherits where inhparent = 'relet.job'::regclass").fetchone()
    assert days is not None
    assert int(str(days[0])) >= 5
    store.close()


def test_worker_frozen_inside_a_transaction_is_timed_out_and_loses_its_jobs(open_store: Open):
    paused, other = Worker(open_store()), open_store()
    put(other, *news(1))
    claim = paused.take()
    paused.store._db.wire.command(b"set idle_in_transaction_session_timeout = '200ms'")
    other._db.wire.command(b"set lock_timeout = '3s'")
    loses_reason = Version(psycopg.__version__) < Version("3.2.4")  # It reports only that the connection is gone.
    with (
        pytest.raises(OutcomeUnknown) if loses_reason else pytest.raises(StoreUnavailable, match="Nothing was written")
    ):
        _reclaim_meanwhile(paused, other)

    assert paused.end(claim) is SettleAnswer.FENCED


def _reclaim_meanwhile(paused: Worker, other: PostgresStore) -> None:
    with paused.store._db.write() as tx:
        tx.all("session_lock_shared", session_id=paused.id)
        gone = other.reclaim(paused.id, "its process is gone")
        assert gone is not None
        assert gone.returned == 1


def test_sql_run_by_a_task_uses_the_servers_default_timeout_and_planner_settings(store: PostgresStore):
    worker = Worker(store)
    put_new(store)
    claim = worker.take()
    effects = store.begin_effects(worker.id)
    connection = effects.connection
    seen = [
        connection.execute(f"show {name}").fetchone()[0]
        for name in ("enable_seqscan", "enable_hashjoin", "statement_timeout", "plan_cache_mode")
    ]

    assert seen == ["on", "on", "0", "auto"]
    assert connection.execute("select %s::int + %s", (1, 2)).fetchone() == (3,)
    assert connection.deadline_us > DEADLINE_US
    assert effects.settle(decide(claim, Ended.SUCCESS), JobUpdates()) is SettleAnswer.ACCEPTED
    assert connection.deadline_us == DEADLINE_US
    assert connection.execute("show enable_seqscan").fetchone() == ("off",)


def test_failed_transaction_of_a_task_is_rolled_back_and_the_connection_stays_usable(store: PostgresStore, raw: Raw):
    raw.execute("create table effect (n int primary key)")
    worker = Worker(store)
    put_new(store)
    claim = worker.take()
    effects = store.begin_effects(worker.id)
    effects.connection.execute("insert into effect values (1)")
    with pytest.raises(psycopg.errors.UniqueViolation):
        effects.connection.execute("insert into effect values (1)")
    effects.roll_back()

    assert raw.execute("select count(*) from effect").fetchone() == (0,)
    assert worker.end(claim) is SettleAnswer.ACCEPTED


def test_forked_child_opens_own_connection(store: PostgresStore, monkeypatch: pytest.MonkeyPatch):
    mine = store._db.wire
    monkeypatch.setattr(store._db, "_pid", -1)

    assert store.now() > 0
    assert store._db.wire is not mine
    assert not mine.connection.closed, "it is the parent's"
    mine.connection.close()
