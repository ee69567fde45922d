"""A run's `ctx.transaction()` ends the transactions that earlier runs of its job have left open."""

from collections.abc import Callable
from uuid import uuid4

import psycopg
import pytest

from relet import App, Context
from relet.runtime.clock import SECOND, SystemClock
from relet.store.port.run_locks import Blocker, RunMark
from relet.store.port.store import EffectsTransaction
from relet.store.postgres.store import PostgresStore
from tests.store.postgres.conftest import Raw
from tests.support.waiting import WAIT_SECONDS, until

Open = Callable[..., PostgresStore]
KEEPALIVES = (
    "select current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'), "
    "current_setting('tcp_keepalives_count'), current_setting('tcp_user_timeout')"
)


def begin(store: PostgresStore, epoch: int, tries: int = 0, job: bytes = b"j", key: str = "") -> EffectsTransaction:
    return store.begin_effects(b"s" * 16, RunMark(job * 16, key, epoch, tries, 90 * SECOND))


def is_open(effects: EffectsTransaction) -> bool:
    try:
        return bool(effects.connection.execute("select 1").fetchone())
    except psycopg.OperationalError:
        return False


def check_only_earlier_runs_end(open_store: Callable[[], PostgresStore]) -> None:
    """Use at most four connections at a time, which is the size of the pooler's pool."""
    current, other_job = begin(open_store(), 2, tries=1), begin(open_store(), 1, job=b"o")
    for epoch, tries, key in (1, 5, ""), (2, 0, ""), (2, 1, ""), (3, 0, "another step"):
        begin(open_store(), epoch, tries, key=key).roll_back()
    assert is_open(current)

    for epoch, tries in (2, 2), (3, 0):
        earlier, current = current, begin(open_store(), epoch, tries)
        until(lambda: not is_open(earlier))  # noqa: B023  it is called at once
        earlier.roll_back()
    assert (is_open(current), is_open(other_job)) == (True, True)
    current.roll_back()
    other_job.roll_back()


def test_transaction_ends_only_earlier_runs_of_its_own_job_or_step(open_store: Open):
    check_only_earlier_runs_end(open_store)


def test_task_can_choose_its_isolation_level_and_leaves_no_mark(store: PostgresStore):
    effects = begin(store, 2)
    effects.connection.execute("set transaction isolation level repeatable read")
    effects.commit()

    with store.db.single_read() as tx:
        assert tx.connection.execute("show application_name").fetchone() == ("relet",)
        assert tx.connection.execute(KEEPALIVES).fetchone() == ("15", "5", "3", "30000")


def test_run_goes_on_and_reports_a_session_that_it_may_not_end(open_store: Open, raw: Raw):
    role = f"worker_{uuid4().hex}"
    raw.execute(f"create role {role} in role pg_read_all_data, pg_write_all_data".encode())
    earlier, store = begin(open_store(), 1), open_store()
    store.db.wire.command(f"set role {role}".encode())

    begin(store, 2).roll_back()

    (report,) = store.blocked_runs()
    assert (report.blocker, report.pid, is_open(earlier)) == (Blocker.STORE, earlier.connection.info.backend_pid, True)
    earlier.roll_back()
    store.close()
    raw.execute(f"drop role {role}".encode())


def read_keepalives(ctx: Context) -> list[str]:
    with ctx.transaction() as db:
        return list(db.execute(KEEPALIVES).fetchone())


APP = App()
in_thread = APP.task(name="in_thread")(read_keepalives)


@APP.task(name="in_child", executor="process")
def in_child(ctx: Context) -> list[str]:
    return read_keepalives(ctx)


@pytest.mark.slow
def test_keepalives_follow_the_settings_of_the_worker(url: str):
    with APP._override_store(url, SystemClock(), mocks=False), APP.worker(lease="30s", outage_grace="10m"):
        for task in in_thread, in_child:
            assert task.enqueue().result(WAIT_SECONDS) == ["70", "70", "10", "0"]
