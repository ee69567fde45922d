"""Retention drops whole daily partitions, but keeps the jobs that are still needed."""

import random
from collections.abc import Callable
from datetime import datetime
from uuid import UUID

import psycopg
import pytest

from relet.clock import DAY, SECOND, Ids, ManualClock
from relet.errors import Contended
from relet.job.job import After, NewBatch, NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.store.port.values import JobUpdates, LogLine
from relet.store.postgres.store import PostgresStore, drop_oldest_day
from tests.store.helpers import Worker, decide, put
from tests.store.postgres.conftest import Raw

WEEK = 7 * DAY


class Calendar:
    """Control the store's wall clock, and create jobs whose time-based ids follow that clock."""

    def __init__(self, raw: Raw, store: PostgresStore) -> None:
        self._raw = raw
        self.store = store
        # The template database got its partitions when the tests began, which may have been before midnight.
        template_day = self.partitions()[1]
        self.clock = ManualClock(int(datetime.fromisoformat(f"{template_day}T12:00Z").timestamp()) * SECOND)
        self._ids = Ids(self.clock, random.Random(1))
        raw.execute("create table relet.today (at bigint)")
        raw.execute("insert into relet.today values (%s)", (self.clock.now(),))
        raw.execute(
            "create or replace function relet.now_us() returns bigint language sql volatile"
            " as $$ select at from relet.today $$"
        )
        raw.execute("select relet.ensure_partitions()")

    def advance(self, us: int) -> None:
        """Advance the clock day by day, and prune after each day."""
        for _ in range(us // DAY):
            self.clock.advance(DAY)
            self.set_clock()
            self.store.prune(WEEK, 30 * DAY, 1000)

    def set_clock(self) -> None:
        """Set the store's clock to the time of the test's clock."""
        self._raw.execute("update relet.today set at = %s", (self.clock.now(),))

    def new(self, **fields: object) -> NewJob:
        """Build a job whose id falls on the current simulated day."""
        return NewJob(self._ids.job(), "t", **fields)  # type: ignore[arg-type]  # passed on as they are

    def partitions(self, kind: str = "job") -> list[str]:
        """Return the days for which the table `kind` has a partition."""
        found = self._raw.execute(
            "select right(c.relname, 8) from pg_inherits i join pg_class c on c.oid = i.inhrelid"
            " where i.inhparent = %s::regclass and c.relname !~ 'other' order by 1",
            (f"relet.{kind}",),
        )
        return [str(day) for (day,) in found.fetchall()]

    def rows(self, table: str) -> int:
        """Count the rows of the table."""
        (count,) = self._raw.execute(f"select count(*) from relet.{table}".encode()).fetchone() or (0,)
        return int(str(count))


@pytest.fixture
def calendar(raw: Raw, store: PostgresStore) -> Calendar:
    return Calendar(raw, store)


@pytest.mark.slow
def test_partitions_and_logs_of_a_day_are_dropped_once_its_retention_period_has_passed(calendar: Calendar):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    first_day = calendar.partitions()[1]
    put(calendar.store, *[calendar.new() for _ in range(20)])
    claims = worker.claim(20)
    lines = [LogLine(claim.job_id, 1, 1, 0, "info", "said", None) for claim in claims]
    worker.turn([decide(claim, Ended.SUCCESS) for claim in claims], JobUpdates(logs=lines))
    assert calendar.rows(f"finished_{first_day}") == 20

    calendar.advance(WEEK)
    assert calendar.rows("job") == 20, "kept for as long as was asked"
    calendar.advance(3 * DAY)

    assert first_day not in calendar.partitions() + calendar.partitions("finished")
    assert [calendar.rows(table) for table in ("job", "finished", "log_line", "retired")] == [0, 0, 0, 0]
    assert worker.settle(decide(claims[0], Ended.SUCCESS)) == (SettleAnswer.EXPIRED,)


@pytest.mark.slow
def test_pruning_has_more_to_do_until_the_log_lines_of_a_dropped_day_are_gone(
    calendar: Calendar, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.store.postgres.store.SWEEP_ROWS", 2)
    worker = Worker(calendar.store, lease_us=100 * DAY)
    put(calendar.store, calendar.new())
    claim = worker.take()
    lines = [LogLine(claim.job_id, 1, n, 0, "info", "said", None) for n in range(9)]
    worker.turn([decide(claim, Ended.SUCCESS)], JobUpdates(logs=lines))
    calendar.clock.advance(WEEK + DAY)
    calendar.set_clock()

    assert not all(calendar.store.prune(WEEK, WEEK, 100).has_more for _ in range(20))
    assert calendar.rows("log_line") == 0


@pytest.mark.slow
def test_partitions_exist_for_upcoming_days(calendar: Calendar):
    calendar.advance(5 * DAY)

    days = calendar.partitions()
    assert len(days) == len(set(days)) == 10
    put(calendar.store, calendar.new())
    assert calendar.rows("job_other") == 0


@pytest.mark.slow
def test_unfinished_and_dead_jobs_are_kept_when_their_partition_is_dropped(calendar: Calendar):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    waiting, unique = calendar.new(), calendar.new(options=Options(unique="k"), delay_us=50 * DAY)
    put(calendar.store, *[calendar.new() for _ in range(4)])
    done, failed, buried, running = worker.claim(4)
    worker.end(done)
    worker.fail(failed)
    worker.bury(buried)
    put(calendar.store, waiting, unique)

    calendar.advance(WEEK + 2 * DAY)

    see = calendar.store.insights.job
    kept = [failed.job_id, buried.job_id, running.job_id, waiting.id, unique.id]
    assert [row.state if (row := see(job_id)) else None for job_id in kept] == [
        State.SCHEDULED,
        State.DEAD,
        State.RUNNING,
        State.READY,
        State.SCHEDULED,
    ]
    assert see(done.job_id) is None
    assert calendar.rows("job_other") == 5
    assert calendar.rows("attempt") == 2
    assert worker.end(running) is SettleAnswer.ACCEPTED
    assert put(calendar.store, calendar.new(options=Options(unique="k"))) == [unique.id]


@pytest.mark.slow
def test_retention_period_of_a_long_running_job_starts_when_the_job_finishes(calendar: Calendar):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    late = calendar.new()
    put(calendar.store, late)
    (claim,) = worker.claim()
    calendar.advance(6 * DAY)
    worker.end(claim)

    calendar.advance(6 * DAY)
    assert calendar.store.insights.job(late.id) is not None
    calendar.advance(4 * DAY)

    assert calendar.store.insights.job(late.id) is None
    assert calendar.rows("job") + calendar.rows("finished") == 0


@pytest.mark.slow
def test_partition_that_is_locked_during_one_cleanup_is_dropped_by_a_later_cleanup(calendar: Calendar, raw: Raw):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    put(calendar.store, calendar.new())
    worker.end(worker.take())
    calendar.advance(WEEK)
    calendar.clock.advance(DAY)
    calendar.set_clock()
    with raw.transaction():
        raw.execute("select count(*) from relet.job")
        calendar.store.prune(WEEK, WEEK, 10)
        assert calendar.rows("job") == 1

    calendar.store.prune(WEEK, WEEK, 10)
    calendar.store.prune(WEEK, WEEK, 10)
    assert calendar.rows("job") == 0


@pytest.mark.slow
def test_jobs_in_the_default_partition_are_deleted_after_their_retention_period(calendar: Calendar):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    old = ManualClock(calendar.clock.now() - 400 * DAY)
    strangers = [NewJob(job_id, "t") for job_id in Ids(old, random.Random(2)).jobs(5)]
    put(calendar.store, *strangers)
    assert calendar.rows("job_other") == 5
    worker.settle(*[decide(claim, Ended.SUCCESS) for claim in worker.claim(5)])

    calendar.advance(WEEK)
    assert calendar.rows("job") == 5
    calendar.advance(DAY)

    assert calendar.rows("job") + calendar.rows("finished") == 0


def test_concurrent_cleanups_drop_only_one_day_of_old_jobs_at_a_time(
    calendar: Calendar, open_store: Callable[..., PostgresStore]
):
    oldest = calendar.partitions()[0]
    calendar.clock.advance(9 * DAY)
    calendar.set_clock()
    other = open_store()
    with other._db.write() as tx:
        assert tx.all("retire", older_us=WEEK) == [(0,)]

        assert drop_oldest_day(calendar.store._db, WEEK) is None

    assert oldest not in calendar.partitions()
    assert len(calendar.partitions()) == 4, "one day at a time"


@pytest.mark.slow
def test_enqueue_works_again_after_timing_out_on_a_table_lock(
    calendar: Calendar, open_store: Callable[..., PostgresStore]
):
    other = open_store()
    worker = Worker(other)
    other._db.wire.command(b"set lock_timeout = '50ms'")
    with calendar.store._db.write() as tx:
        tx.connection.execute(b"lock table relet.job, relet.finished in access exclusive mode")
        with pytest.raises(Contended):
            put(other, calendar.new())

    put(other, calendar.new())
    assert len(worker.claim()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("kept_us", [0, DAY // 4])
def test_no_partition_is_created_for_a_day_that_is_already_past_the_retention_period(
    calendar: Calendar, raw: Raw, kept_us: int
):
    """The simulated time is noon."""
    calendar.store.prune(kept_us, WEEK, 10)
    assert len(calendar.partitions()) == 4, "from today on"
    raw.execute("create table relet.made (tag text)")
    raw.execute(
        "create function relet.note() returns event_trigger language plpgsql"
        " as $$ begin insert into relet.made values (tg_tag); end $$"
    )
    raw.execute("create event trigger note on ddl_command_end execute function relet.note()")

    calendar.store.prune(kept_us, WEEK, 10)

    assert raw.execute("select tag from relet.made").fetchall() == []
    put(calendar.store, calendar.new())
    assert calendar.rows("job_other") == 0


@pytest.mark.slow
def test_retention_period_of_a_hundred_years_does_not_drop_recent_jobs(calendar: Calendar):
    first_day = calendar.partitions()[1]
    worker = Worker(calendar.store, lease_us=100 * DAY)
    put(calendar.store, calendar.new())
    worker.end(worker.take())
    calendar.clock.advance(9 * DAY)
    calendar.set_clock()

    for _ in range(3):
        calendar.store.prune(36_500 * DAY, WEEK, 10)

    assert calendar.rows(f"finished_{first_day}") == 1


@pytest.mark.slow
def test_dropping_a_partition_keeps_the_dependencies_of_unfinished_jobs(calendar: Calendar):
    worker, batch = Worker(calendar.store, lease_us=100 * DAY), NewBatch(calendar.new().id)
    parent, member, unneeded = calendar.new(), calendar.new(options=Options(batch=batch.id.hex())), calendar.new()
    child = calendar.new(after=(After(parent.id), After(batch.id)), delay_us=50 * DAY)
    calendar.store.enqueue([parent, member, unneeded, child], [batch])
    for claim in worker.claim():
        worker.end(claim)

    calendar.advance(WEEK + 2 * DAY)

    kept = [job for job in (parent, member, unneeded, child) if calendar.store.insights.job(job.id)]
    assert kept == [parent, member, child]
    assert calendar.rows("job_other") == 3
    assert calendar.store.insights.batch(batch.id) is not None


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "with (publish_via_partition_root = true)"])
def test_cleanup_deletes_rows_instead_of_dropping_partitions_during_logical_replication(
    calendar: Calendar, raw: Raw, options: str
):
    worker = Worker(calendar.store, lease_us=100 * DAY)
    put(calendar.store, calendar.new())
    worker.end(worker.take())
    published = calendar.partitions()
    raw.execute("alter table relet.today replica identity full")
    raw.execute(f"create publication everything for all tables {options}".encode())

    calendar.advance(WEEK + 4 * DAY)

    assert calendar.partitions() == calendar.partitions("finished") == published
    assert calendar.rows("job") == 0
    assert calendar.store.insights.engine_facts()["logical_replication"]

    raw.execute("drop publication everything; create publication own for table relet.today")
    calendar.advance(DAY)
    assert calendar.partitions()[0] > published[0]
    assert calendar.partitions()[-1] > published[-1]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["ensure_partitions()", "retire(0, 1)"])
def test_partition_maintenance_is_skipped_instead_of_waiting_behind_a_long_read(
    calendar: Calendar, raw: Raw, url: str, call: str
):
    calendar.clock.advance(DAY)
    calendar.set_clock()
    before = calendar.partitions()
    raw.execute("set lock_timeout = 1")  # A lock request that has to wait raises an error.
    with psycopg.connect(url) as reader:
        reader.execute("select count(*) from relet.v_jobs")
        raw.execute(f"select relet.{call}".encode())
        assert calendar.partitions() == before

    raw.execute(f"reset lock_timeout; select relet.{call}".encode())
    assert calendar.partitions() != before


def test_retention_period_shorter_than_a_day_deletes_jobs_without_waiting_for_the_day_to_end(calendar: Calendar):
    worker = Worker(calendar.store, lease_us=DAY)
    put(calendar.store, calendar.new(), calendar.new())
    for claim in worker.claim(2):
        worker.end(claim)
        calendar.clock.advance(DAY // 24)
        calendar.set_clock()

    assert calendar.store.prune(DAY // 24, WEEK, 1000).jobs == 1
    assert calendar.rows("job") == 1


def drop_partitions(raw: Raw, *names: str) -> None:
    raw.execute(f"drop table {', '.join(f'relet.{name}' for name in names)}".encode())


def test_day_with_jobs_in_the_default_partition_gets_neither_partition_and_takes_no_lock(
    calendar: Calendar, raw: Raw, url: str
):
    today = calendar.partitions()[1]
    drop_partitions(raw, f"job_{today}", f"finished_{today}")
    put(calendar.store, calendar.new())

    with psycopg.connect(url) as upkeep:
        assert upkeep.execute("select relet.ensure_partitions()").fetchone() == (0,)
        locks = "select count(*) from pg_locks where pid = pg_backend_pid() and mode = 'AccessExclusiveLock'"
        assert upkeep.execute(locks).fetchone() == (0,)

    assert today not in calendar.partitions() + calendar.partitions("finished")


def test_day_with_too_many_jobs_to_keep_is_counted_again_only_after_ten_minutes(calendar: Calendar, raw: Raw):
    today = calendar.partitions()[1]
    jobs = put(calendar.store, *[calendar.new(delay_us=50 * DAY) for _ in range(3)])
    calendar.clock.advance(WEEK + DAY)
    calendar.set_clock()

    def is_dropped() -> bool:
        while raw.execute("select relet.retire(%s, 2)", (WEEK,)).fetchone() != (None,):
            pass
        return today not in calendar.partitions()

    assert not is_dropped()
    raw.execute("delete from relet.scheduled where job_id = %s", (UUID(bytes=jobs[0]),))
    assert not is_dropped()
    calendar.clock.advance(601 * SECOND)
    calendar.set_clock()
    assert is_dropped()
    assert calendar.rows("job") == 2


def test_later_batches_of_a_deletion_leave_the_partitions_alone(calendar: Calendar):
    before = calendar.partitions()
    calendar.clock.advance(WEEK + 2 * DAY)
    calendar.set_clock()

    calendar.store.prune(WEEK, WEEK, 10, after=bytes(16))
    assert calendar.partitions() == before

    first = calendar.store.prune(WEEK, WEEK, 10)
    assert before[0] not in calendar.partitions()
    assert (first.has_more, first.position) == (True, None), "the next day is dropped at once"
