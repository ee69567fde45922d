"""An open transaction is listed once it has outlasted enough runs and minutes, and it pages no one.

The shop's role is not a superuser, so the real time of a transaction is hidden from it, and only the manual clock counts.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import psycopg
import pytest

from relet import App
from relet.operations.problems.find import CurrentAlerts
from relet.operations.problems.snapshot import read_snapshot
from relet.records.status import ProblemInfo
from relet.rules.monitoring.run_stats import COLUMNS
from relet.store.open import open_store
from relet.store.port.metrics import PendingStats
from tests.failover.pair import run, server_pair
from tests.problems.incidents import Shop
from tests.store.beds import Bed, PostgresBed
from tests.store.postgres.test_privileges import url_for
from tests.support.postgres import PostgresServer
from tests.support.units import HOUR, MINUTE
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SNAPSHOT = "set transaction isolation level repeatable read; select 1"
WRITE = "select pg_current_xact_id()"
ORDINARY_ROLE = "create role ordinary login in role pg_read_all_data, pg_write_all_data"
Begin = Callable[..., int]


@pytest.fixture
def bed(own_pg: PostgresServer) -> Iterator[Bed]:
    run(own_pg, ORDINARY_ROLE)
    made = PostgresBed(own_pg)
    yield made
    made.drop()


@pytest.fixture
def begin(shop: Shop) -> Iterator[Begin]:
    """Provide a function that begins a transaction with a statement, leaves it open, and returns its process id."""
    with ExitStack() as stack:

        def leave_open(statement: str, **parameters: str) -> int:
            connection = stack.enter_context(closing(psycopg.connect(shop.bed.url, **parameters)))
            connection.execute(statement)
            return connection.info.backend_pid

        yield leave_open


def outlast(shop: Shop, runs: int = 5000, minutes: int = 6) -> None:
    counts = [runs * (name == "succeeded") for name in COLUMNS]
    shop.store.add_run_stats(PendingStats({("default", "work"): counts}, {}))
    shop.advance(minutes * MINUTE)


def problems(shop: Shop) -> list[ProblemInfo]:
    with closing(App(url_for(shop.bed.url, "ordinary"))) as app:
        return app.status().problems


@pytest.mark.parametrize("statement", [SNAPSHOT, WRITE])
def test_problem_names_the_session_and_its_advice_ends_it(shop: Shop, begin: Begin, statement: str):
    pid = begin(statement, application_name="psql")
    began = shop.app.status().now
    outlast(shop)
    begin(SNAPSHOT, application_name="innocent")  # Beside a writing transaction, its snapshot is just as old.

    [problem] = problems(shop)
    assert f"session {pid} (role " in problem.what
    assert "application psql) has held back vacuum during at least 5,000 runs" in problem.what
    assert problem.since == began.replace(second=0, microsecond=0)

    shop.bed.rows(problem.next.partition(": ")[2])
    until(lambda: not any(f"session {pid} " in left.what for left in problems(shop)))


def test_transaction_is_listed_only_after_both_the_runs_and_the_minutes(shop: Shop, begin: Begin):
    outlast(shop, 100_000)
    begin("select 1")  # It keeps no snapshot.
    outlast(shop, 100_000)
    begin(SNAPSHOT)
    outlast(shop, 4999)
    shop.advance(5 * HOUR)
    assert problems(shop) == []

    outlast(shop, 1, minutes=4)
    assert problems(shop) == []
    shop.advance(2 * MINUTE)
    assert [problem.kind for problem in problems(shop)] == ["vacuum_blocked"]


def test_other_database_counts_only_if_its_transaction_writes(shop: Shop, begin: Begin):
    begin(SNAPSHOT, dbname="postgres")
    outlast(shop)
    assert problems(shop) == []

    pid = begin(WRITE, dbname="postgres")
    outlast(shop)
    assert [f"session {pid} " in problem.what for problem in problems(shop)] == [True]


def test_superuser_sees_the_real_age(shop: Shop, begin: Begin, monkeypatch: pytest.MonkeyPatch):
    begin(SNAPSHOT)
    outlast(shop)
    assert shop.problems() == []

    monkeypatch.setattr("relet.operations.problems.store.OUTLASTED_US", 0)
    assert ["in a transaction for " in problem.what for problem in shop.problems()] == [True]


def test_problem_raises_no_alert_and_changes_no_exit_status(shop: Shop, begin: Begin, cli):
    url = url_for(shop.bed.url, "ordinary")

    def statuses() -> list[int]:
        return [cli(*command.split(), "--url", url).status for command in ("status", "health", "doctor --strict")]

    outlast(shop)
    before = statuses()
    begin(SNAPSHOT)
    outlast(shop)

    shown = cli("status", "--url", url).out
    assert "jobs are getting slower" in shown
    assert "nothing needs attention" not in shown
    assert statuses() == before
    assert [line.split()[0] for line in cli("doctor", "--url", url).out.splitlines() if "slower" in line] == ["note"]
    with closing(open_store(url)) as store:
        assert CurrentAlerts(read_snapshot(store)).alerts == []


def test_transaction_on_a_standby_is_traced_to_its_feedback():
    with server_pair() as pair:
        run(pair.old, ORDINARY_ROLE)
        bed = PostgresBed(pair.old)
        run(pair.new, "alter system set hot_standby_feedback = on")
        run(pair.new, "select pg_reload_conf()")
        until(lambda: run(pair.new, f"select from pg_database where datname = '{bed.name}'"))
        with closing(Shop(bed)) as shop, psycopg.connect(pair.new.url(bed.name)) as report:
            report.execute(SNAPSHOT)
            until(lambda: run(pair.old, "select 1 from pg_stat_replication where backend_xmin is not null"))
            outlast(shop)

            [problem] = [problem for problem in problems(shop) if problem.kind == "vacuum_blocked"]
        bed.drop()

    assert "a transaction on the standby" in problem.what
    assert "pg_terminate_backend" not in problem.next


def test_unused_replication_slot_is_named_and_its_advice_drops_it():
    with server_pair() as pair:
        run(pair.old, ORDINARY_ROLE)
        run(pair.old, "alter system set synchronous_standby_names = ''")
        run(pair.old, "select pg_reload_conf()")
        run(pair.old, "select pg_create_physical_replication_slot('gone', true)")
        bed = PostgresBed(pair.old)
        run(pair.new, "alter system set hot_standby_feedback = on")
        run(pair.new, "alter system set primary_slot_name = 'gone'")
        run(pair.new, "select pg_reload_conf()")
        until(lambda: run(pair.old, "select 1 from pg_replication_slots where slot_name = 'gone' and xmin is not null"))
        run(pair.new, "alter system set primary_conninfo = ''")
        run(pair.new, "select pg_reload_conf()")
        until(lambda: run(pair.old, "select 1 from pg_replication_slots where slot_name = 'gone' and not active"))
        with closing(Shop(bed)) as shop:
            outlast(shop)

            [problem] = [problem for problem in problems(shop) if problem.kind == "vacuum_blocked"]
            assert "the unused replication slot 'gone'" in problem.what
            run(pair.old, problem.next.partition(": ")[2])
            assert "vacuum_blocked" not in [problem.kind for problem in problems(shop)]
        bed.drop()
