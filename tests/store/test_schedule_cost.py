"""Firing schedules, and finding that none is due, reads the same however many schedules there are."""

# These tests use a private attribute because no public method exposes the work of a connection.
# pyright: reportPrivateUsage=false

from contextlib import closing

import pytest

from relet.clock import DAY, SECOND
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.open import open_store
from tests.store.helpers import IDS

COPIES = """
with recursive copy(n) as (select 1 union all select n + 1 from copy where n < {count})
insert into {table} (name, kind, mode, definition, changed_by, changed_at, revision, untold, settled_until, next_at,
                     missed, seen, successes, failures)
select 's' || n, kind, mode, replace(definition, '"first"', '"s' || n || '"'), changed_by, changed_at, revision, untold,
       settled_until, next_at + {delay_us}, missed, seen, successes, failures
from {table}, copy where name = 'first'
"""
ROWS_READ = """select sum(pg_stat_get_xact_tuples_returned(oid)) from pg_class
               where relnamespace = 'relet'::regnamespace and relname like 'schedule%'"""


def work_of_one_check(url: str, count: int, delay_us: int) -> int:
    """Return SQLite's steps, or the rows that PostgreSQL reads, for one round of maintenance with so many schedules."""
    is_sqlite = url.startswith("sqlite")
    steps: list[None] = []
    with closing(open_store(url)) as store:
        rule = Recurrence.of(every="1d")
        store.put_schedule(
            Schedule(name="first", kind=ScheduleKind.SCHEDULE, mode=Mode.SCHEDULED, task="t", rule=rule), ""
        )
        with store._db.long_transaction() as tx:
            table = "relet_schedule" if is_sqlite else "relet.schedule"
            tx.connection.execute(COPIES.format(table=table, count=count, delay_us=delay_us))
            if is_sqlite:
                tx.connection.set_progress_handler(lambda: bool(steps.append(None)), 1)
            else:
                (before,) = tx.connection.execute(ROWS_READ).fetchone()
            assert len(store.fire_due(IDS.jobs, 5).fired) == (1 if delay_us else 5)
            store.next_firing()
            store.pending_work(SECOND, SECOND)
            work = len(steps) if is_sqlite else tx.connection.execute(ROWS_READ).fetchone()[0] - before
            for name in (table, table.replace("schedule", "firing")):
                tx.connection.execute(f"delete from {name}" if is_sqlite else f"truncate {name} cascade")
    return work


@pytest.mark.parametrize("delay_us", [0, DAY], ids=["due", "not due"])
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_checking_schedules_costs_the_same_with_ten_times_as_many(request, engine: str, delay_us: int):
    url = "sqlite:///:memory:" if engine == "sqlite" else request.getfixturevalue("migrated_pg_url")

    few, many = (work_of_one_check(url, count, delay_us) for count in (300, 3000))

    assert 0 < many < 2 * few
