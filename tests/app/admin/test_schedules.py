"""Test adding and managing schedules at run time."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import pytest

from relet import App, Flow, Reject, Retry
from relet.errors import DefinitionError, NotFound, PayloadError, Refused, UsageError
from relet.testing import Harness, relet_test
from tests.app.work import work_off
from tests.support.waiting import until


@pytest.fixture
def made() -> list[object]:
    return []


@pytest.fixture
def report(app: App, made: list[object]):
    @app.task(name="report", queue="slow")
    def report(tenant: int, kind: str = "pdf") -> int:
        made.append((tenant, kind))
        return tenant

    return report


@pytest.fixture
def t(request: pytest.FixtureRequest):
    """Yield a test harness with its own app and store, for tests that need to advance the clock."""
    plain = App("sqlite:///untouched.db")

    @plain.task(name="report")
    def report(tenant: int) -> int:
        return tenant

    @plain.routine()
    def fetch() -> None: ...

    with relet_test(plain) as harness:
        yield harness


def report_of(t: Harness, tenant: int = 7) -> Any:
    return t.app.tasks["report"].call(tenant)


def at(t: Harness, seconds: int = 0) -> datetime:
    return datetime.fromtimestamp(t.clock.now() / 1_000_000, UTC) + timedelta(seconds=seconds)


def test_schedule_can_be_created_listed_updated_and_deleted(app: App, report: Any) -> None:
    put = app.schedules.upsert("tenant-7", report.call(7), cron="0 6 * * *", tz="Europe/Oslo", by="ann")
    assert put.changed
    status = put.status()
    assert (status.rule, status.task, status.queue) == ("at 06:00 every day, Europe/Oslo", "report", "slow")
    assert (dict(status.args), status.changed_by, status.mode) == ({"tenant": 7}, "ann", "scheduled")
    assert not app.schedules.upsert("tenant-7", report.call(7), cron="0 6 * * *", tz="Europe/Oslo").changed
    put.pause("they asked", by="ann")
    assert app.schedules.upsert("tenant-7", report.options(queue="fast").call(8), every="1h").changed
    (status,) = app.schedules.list()
    assert (status.rule, status.queue, status.pause_reason) == ("every hour", "fast", "they asked")
    assert dict(status.args) == {"tenant": 8}
    assert [each.name for each in app.schedules] == ["tenant-7"]
    assert app.routines.list() == []
    put.delete()
    assert app.schedules.list() == []
    with pytest.raises(NotFound, match="no schedule 'tenant-7'"):
        put.status()


def test_schedule_enqueues_job_when_due_and_when_triggered(app: App, report: Any, made: list[object]) -> None:
    schedule = app.schedules.upsert_by_name("hourly", "report", {"tenant": 3}, every="1h")
    with app._shared_store.use() as store:
        store.fire_due(app.ids.jobs, 10)
    assert work_off(app) == 1
    job_id = schedule.trigger(by="ann")
    assert work_off(app) == 1
    assert app.job(job_id, report).result(0) == 3
    assert made == [(3, "pdf"), (3, "pdf")]
    assert [(one.cause, one.outcome) for one in schedule.history()] == [
        ("triggered by ann", "succeeded"),
        ("due", "succeeded"),
    ]


def test_invalid_schedule_is_rejected_with_helpful_message(t: Harness) -> None:
    schedules, report = t.app.schedules, t.app.tasks["report"]
    refused: list[tuple[Callable[[], object], type[Exception], str]] = [
        (lambda: schedules.upsert("x", report_of(t)), UsageError, "either an interval or a cron expression"),
        (
            lambda: schedules.upsert("x", report.options(delay=3).call(1), every="1h"),
            UsageError,
            "has its own start time",
        ),
        (lambda: schedules.upsert("x", report.options(tx=object()).call(1), every="1h"), UsageError, "transaction"),
        (
            lambda: schedules.upsert("x", report.options(unique="{tenant}").call(1), every="1h"),
            UsageError,
            r"task.options\(unique=False\)",
        ),
        (lambda: schedules.upsert("x", report.call("a"), every="1h"), PayloadError, "at tenant"),
        (lambda: schedules.upsert("x", report_of(t), cron="0 0 * * *", tz="Mars/One"), UsageError, "no such time zone"),
        (lambda: schedules.upsert("x", report_of(t), evry="1h"), TypeError, "did you mean 'every'"),  # type: ignore[call-arg]  # on purpose
        (
            lambda: schedules.upsert("x", report_of(t), every="1h", depends_on=["fetsch"]),
            DefinitionError,
            "'fetsch', which is not in the store.*Did you mean 'fetch'",
        ),
        (lambda: schedules.upsert("fetch", report_of(t), every="1h"), Refused, "a routine named 'fetch'"),
    ]
    for put, kind, message in refused:
        with pytest.raises(kind, match=message):
            put()
    assert schedules.list() == []


def test_cyclic_schedule_dependencies_are_rejected(t: Harness) -> None:
    schedules = t.app.schedules
    schedules.upsert("a", report_of(t), every="1h", depends_on=["fetch"])
    schedules.upsert("b", report_of(t), every="1h", depends_on=["a"])
    with pytest.raises(DefinitionError, match="none could ever run: "):
        schedules.upsert("a", report_of(t), every="1h", depends_on=["b"])
    assert schedules["a"].status().waits_for == ("fetch",)


def test_schedules_defined_in_code_and_at_run_time_have_separate_apis(
    t: Harness,
) -> None:
    t.app.schedules.upsert("theirs", report_of(t), every="1h")
    with pytest.raises(NotFound, match="'fetch' is a routine, not a schedule"):
        t.app.schedules["fetch"].delete()
    with pytest.raises(NotFound, match="'theirs' is a schedule, not a routine"):
        t.app.routines["theirs"].disable()
    with pytest.raises(Refused, match="'fetch' is declared by code, and worker test would declare it again"):
        t.app.routines["fetch"].delete()
    assert t.app.routines["fetch"].status().enabled


def test_backfill_enqueues_a_job_for_each_missed_run_up_to_the_given_limit(t: Harness) -> None:
    schedule = t.app.schedules.upsert("hourly", report_of(t), every="1h", catchup="skip")
    t.fire()
    begun = at(t)
    t.advance("5h30m")
    t.fire()
    dry = schedule.backfill(begun, at(t), limit=3, dry_run=True)
    assert (dry.jobs, dry.had, dry.next_at) == ((), 1, begun + timedelta(hours=4))
    first = schedule.backfill(begun, at(t), limit=3)
    assert dry.due_times == first.due_times == tuple(begun + timedelta(hours=hour) for hour in (1, 2, 3))
    assert (len(first.jobs), first.had, first.next_at) == (3, 1, begun + timedelta(hours=4))
    assert first.next_at is not None
    newest, *older = schedule.history()
    assert schedule.history(before=newest.due_at, limit=2) == older[:2], "page by page"
    assert older
    rest = schedule.backfill(first.next_at, at(t))
    assert (len(rest.jobs), rest.had, rest.next_at) == (2, 0, None)
    assert schedule.backfill(begun, at(t)).jobs == ()
    assert t.run_until_idle() == 6
    assert schedule.status().successes == 6


@pytest.mark.slow
def test_large_backfill_enqueues_all_jobs(t: Harness) -> None:
    schedule = t.app.schedules.upsert("often", report_of(t), every="1s", overlap="allow")
    schedule.pause()
    begun = at(t)
    t.advance("30m")
    assert len(schedule.backfill(begun, at(t), limit=5_000, dry_run=True).due_times) == 1800
    made = schedule.backfill(begun, at(t), limit=5_000)
    assert (len(made.jobs), made.next_at) == (1800, None)


def test_failing_schedule_is_disabled_only_if_it_has_a_limit_on_consecutive_failures(t: Harness) -> None:
    @t.app.task(name="broken", retry=Retry(1))
    def broken() -> None:
        raise OSError("no disk")

    for name, most in (("patient", None), ("strict", 2)):
        t.app.schedules.upsert(name, broken.call(), every="1h", max_consecutive_failures=most)
    t.play("3h")
    assert {one.name: (one.enabled, one.consecutive_failures) for one in t.app.schedules.list()} == {
        "patient": (True, 4),
        "strict": (False, 2),
    }


def test_why_does_not_mention_a_unique_key_for_a_run_that_waits_for_another_run(t: Harness) -> None:
    handle = t.app.schedules.upsert("s", report_of(t), cron="* * * * *")
    first, second, third = handle.backfill(at(t, -180), at(t)).jobs
    t.app.cancel(second)
    assert f"report {first} (ready)" in " ".join(t.app.why(third))


def test_retried_run_does_not_wait_for_a_flow_that_is_waiting_for_it(app: App) -> None:
    dead: list[UUID] = []

    @app.task
    def child() -> None: ...

    @app.task
    def sync(flow: Flow) -> None:
        if not dead:
            raise Reject("broken")
        if flow.job_id != dead[0]:
            flow.run(child.options(after=dead[0], on_dep_failure="hold").call())

    with relet_test(app) as t:
        app.schedules.upsert("s", sync.call(), every="1h")
        t.play("1m")
        dead += [job.id for job in app.jobs.list(state="dead")]
        t.play("1h")
        assert app.jobs.list(state="waiting")
        app.dead.retry_all()
        t.play("1m")
        assert [job.state for job in app.jobs.list()] == ["succeeded"] * 3


@pytest.mark.parametrize("limit", ["expires", "deadline"])
@pytest.mark.parametrize("set_on", ["task", "call"])
@pytest.mark.parametrize("late_s", [50, 70])
def test_time_limits_of_a_run_count_from_the_end_of_its_jitter(app: App, limit: str, set_on: str, late_s: int) -> None:
    options: dict[str, Any] = {limit: "1m"}

    def sync() -> None: ...

    task = app.task(**(options if set_on == "task" else {}))(sync)
    call = task.options(**(options if set_on == "call" else {})).call()
    with relet_test(app) as t:
        app.schedules.upsert("s", call, every="1d", jitter="12h")
        t.fire()
        (job,) = app.jobs.list(state="scheduled")
        assert job.run_at is not None
        assert job.run_at > at(t, 60)
        t.advance(job.run_at - at(t) + timedelta(seconds=late_s))
        t.run_until_idle()
        too_late = "cancelled" if limit == "expires" else "dead"
        assert [job.state for job in app.jobs.list()] == ["succeeded" if late_s < 60 else too_late]


def test_name_of_a_routine_is_refused_in_the_callers_own_sqlite_transaction(tmp_path) -> None:
    """The check reads the live workers, on a connection that lacks Relet's SQL functions."""
    file = tmp_path / "jobs.db"
    with App(f"sqlite:///{file}") as app, closing(sqlite3.connect(file)) as db:
        fetch = app.routine(name="fetch")(lambda: None)
        with app.worker():
            until(app.routines.list)
        db.execute("begin immediate")
        with pytest.raises(Refused, match="its name is taken"):
            app.schedules.upsert("fetch", fetch.call(), every="1h", tx=db)
