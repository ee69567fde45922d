"""Test declaring and managing routines, with real workers."""

from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from relet import App, Context, Retry
from relet.errors import DefinitionError, NotFound, Refused, UsageError
from relet.maintain.schedules import FireSchedules
from relet.rules.schedules.recurrence import Recurrence
from tests.support.units import HOUR
from tests.support.waiting import until


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


def worker(app: App, tmp_path: Path, **given: Any) -> Any:
    return app.worker(poll="50ms", lock_dir=str(tmp_path / "locks"), **given)


@pytest.mark.slow
def test_scheduled_task_runs_at_its_interval_with_its_configured_queue_and_priority(app: App, tmp_path: Path) -> None:
    runs: list[str] = []

    @app.routine(every="1s", timeout="30s", priority="high", queue="data")
    def fetch_data(ctx: Context, size: int = 3) -> int:
        runs.append(str(ctx.job_id))
        return size

    with pytest.raises(NotFound, match="no routine 'fetch-data'"):
        app.routines["fetch-data"].status()
    with worker(app, tmp_path):
        until(lambda: len(runs) >= 3)
    with pytest.raises(NotFound, match="Did you mean 'fetch-data'"):
        app.routines["fetch-dat"].status()
    status = app.routines["fetch-data"].status()
    assert (status.mode, status.rule, status.enabled, status.consecutive_failures) == (
        "scheduled",
        "every second",
        True,
        0,
    )
    assert status.successes >= 2
    history = app.routines["fetch-data"].history()
    dues = [firing.due_at for firing in reversed(history)]
    assert dues == sorted(set(dues))  # A busy machine may skip a due time, so gaps are allowed.
    assert {(due - dues[0]) % timedelta(seconds=1) for due in dues} == {timedelta(0)}
    job = app.jobs.list(limit=1)[0]
    assert (job.queue, job.priority, job.task) == ("data", 2, fetch_data.name)


def test_repeated_failures_disable_a_scheduled_task_until_it_is_enabled_again(app: App, tmp_path: Path) -> None:
    broken = True

    @app.routine(retry=Retry(1), max_consecutive_failures=2)
    def rebuild() -> str:
        if broken:
            raise RuntimeError("no disk")
        return "done"

    routine = app.routines["rebuild"]
    with worker(app, tmp_path):
        until(app.routines.list)
        for failures in (1, 2):
            routine.trigger(by="ann")
            until(lambda: routine.status().consecutive_failures == failures and routine.status().state != "running")  # noqa: B023
        status = routine.status()
        assert (status.enabled, status.disable_reason) == (False, "its last 2 runs failed")
        assert status.last_error is not None
        assert "no disk" in status.last_error
        with pytest.raises(Refused, match="'rebuild' was not triggered: it is disabled by relet"):
            routine.trigger()
        broken = False
        assert routine.enable()
        assert not routine.enable()
        job_id = routine.trigger()
        assert app.job(job_id).result("45s") == "done"
        until(lambda: routine.status().successes == 1)
    assert routine.status().consecutive_failures == 0


@pytest.mark.slow
def test_scheduled_task_waits_for_the_task_that_it_depends_on(app: App, tmp_path: Path) -> None:
    order: list[str] = []

    @app.routine()
    def fetch() -> None:
        order.append("fetch")

    @app.routine(every="1s", depends_on=["fetch"])
    def process() -> None:
        order.append("process")

    with worker(app, tmp_path):
        until(lambda: app.routines["process"].status().due_since if len(app.routines.list()) == 2 else None)
        assert app.routines["process"].status().waits_for == ("fetch",)
        for number in (1, 2):
            app.routines["fetch"].trigger()
            until(lambda: order.count("process") == number)  # noqa: B023
            until(lambda: app.routines["fetch"].status().state == "idle")
    assert order == ["fetch", "process"] * 2


@pytest.mark.slow
def test_scheduled_task_disabled_by_an_operator_stays_disabled_after_a_worker_restart(app: App, tmp_path: Path) -> None:
    @app.routine(cron="0 3 * * *", tz="Europe/Oslo", enabled=False)
    def nightly() -> None: ...

    routine = app.routines["nightly"]
    with worker(app, tmp_path):
        until(app.routines.list)
    assert (routine.status().enabled, routine.status().next_due_at) == (False, None)
    assert routine.enable()
    routine.pause("holiday")
    assert (routine.status().paused, routine.status().next_due_at) == (True, None)
    assert routine.resume()
    assert routine.status().next_due_at is not None
    routine.disable("enough", by="ann")
    started: list[str] = []

    def emit(event: str, **_: object) -> None:
        started.append(event)

    restarted = app.worker(poll="50ms", lock_dir=str(tmp_path / "locks"), emit=emit)
    with restarted:  # A worker declares its routines before it emits `worker.started`.
        until(lambda: "worker.started" in started)
    status = routine.status()
    assert (status.disable_reason, status.disabled_by) == ("enough", "ann")


def test_worker_refuses_to_start_if_two_scheduled_tasks_depend_on_each_other(app: App, tmp_path: Path) -> None:
    @app.routine(depends_on=["two"])
    def one() -> None: ...

    @app.routine(depends_on=["one"])
    def two() -> None: ...

    with pytest.raises(DefinitionError, match="one -> two -> one"):
        worker(app, tmp_path).start()


def needs_more(path: str) -> None: ...


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"every": "1s", "cron": "* * * * *"}, "either an interval or a cron expression"),
        ({"every": "soon"}, "'soon' is not a duration"),
        ({"tz": "Europe/Oslo"}, "tz has no effect without every= or cron="),
        ({"every": "1d", "tz": "Europe/Oslo"}, "every= cannot be combined with tz=.*use cron="),
        ({"overlap": "replace"}, "overlap='replace'"),
        ({"depends_on": "fetch"}, r"Pass a list of names: \['fetch'\]"),
        ({"depends_on": ["same"], "name": "same"}, "cannot depend on itself"),
        ({"max_consecutive_failures": 0}, "max_consecutive_failures=0"),
    ],
)
def test_invalid_options_are_rejected_when_a_scheduled_task_is_declared(given: dict[str, Any], message: str) -> None:
    def same() -> None: ...

    with pytest.raises(DefinitionError, match=message):
        App("sqlite:///:memory:").routine(**given)(same)


def test_interval_with_a_time_zone_is_refused_for_a_schedule(app: App) -> None:
    report = app.task(name="report")(lambda: None)
    with pytest.raises(UsageError, match="use cron="):
        app.schedules.upsert("daily", report.call(), every="1d", tz="Europe/Oslo")
    with pytest.raises(UsageError, match="use cron="):
        app.schedules.upsert_by_name("daily", "report", {}, every="1d", tz="UTC")
    assert app.schedules.list() == []


def test_stored_interval_with_a_time_zone_runs_and_keeps_its_times_without_the_zone(app: App, tmp_path: Path) -> None:
    report = app.task(name="report")(lambda: None)
    definition = app.schedules.definition("daily", "report", {}, {}, {"every": "1d"})
    with closing(app.open_store()) as store:
        store.put_schedule(replace(definition, rule=Recurrence(every_us=24 * HOUR, tz="Europe/Oslo")), "ann")
    with worker(app, tmp_path):
        until(lambda: app.schedules["daily"].status().successes == 1)
    next_at = app.schedules["daily"].status().next_due_at

    assert app.schedules.upsert("daily", report.call(), every="1d").status().next_due_at == next_at


def test_scheduled_task_is_rejected_if_its_function_requires_arguments_or_an_option_is_unknown() -> None:
    app = App("sqlite:///:memory:")
    with pytest.raises(DefinitionError, match="its function requires path"):
        app.routine()(needs_more)
    with pytest.raises(TypeError, match="unexpected keyword argument 'evry'; did you mean 'every'"):
        app.routine(evry="1s")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    with pytest.raises(TypeError, match="unexpected keyword argument 'unique'"):
        app.routine(unique="x")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]


def test_two_scheduled_tasks_cannot_have_the_same_name() -> None:
    app = App("sqlite:///:memory:")

    @app.routine(name="same")
    def one() -> None: ...

    with pytest.raises(DefinitionError, match="There are two routines named 'same'"):

        @app.routine(name="same")
        def two() -> None: ...

    assert app._declared_schedules["same"].task == one.name


def test_scheduled_task_starts_as_soon_as_the_task_that_it_depends_on_succeeds(
    app: App, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Without the periodic check, only the end of one task can start the next.
    monkeypatch.setattr(FireSchedules, "every_us", HOUR)
    monkeypatch.setattr(FireSchedules, "runs_when", None)
    ends: list[str] = []

    def step(name: str, before: str) -> None:
        def run(ctx: Context) -> None:
            if name != "4":
                ends.append(name)
                return
            with ctx.transaction():
                ends.append(name)

        run.__qualname__ = f"step_{name}"
        app.routine(name=name, every="1h", depends_on=[before] if before else [])(run)

    names = [str(number) for number in range(8)]
    for name, before in zip(names, ["", *names], strict=False):
        step(name, before)
    with worker(app, tmp_path):
        until(lambda: len(ends) == 8)
    assert ends == names


def test_worker_emits_an_event_when_the_name_of_its_scheduled_task_is_already_in_use(app: App, tmp_path: Path) -> None:
    events: list[tuple[str, Any]] = []

    def emit(event: str, /, **fields: Any) -> None:
        if event in ("schedule.taken", "schedule.refused"):
            events.append((event, fields))

    def declare(owner: App, task: str) -> None:
        def run() -> None: ...

        run.__qualname__ = task
        owner.routine(name="clean-up")(run)
        owner.routine(name="theirs")(run)

    settings = {"poll": "50ms", "lock_dir": str(tmp_path / "locks"), "emit": emit}
    declare(app, "first_clean_up")
    task = next(iter(app.tasks.values()))
    app.schedules.upsert("theirs", task.call(), every="1h", by="ann")
    with App(app.settings.url) as other, app.worker(worker="w1", **settings):
        declare(other, "second_clean_up")
        until(lambda: app.workers.list() and [event for event, _ in events] == ["schedule.refused"])
        assert "a schedule named 'theirs', which ann added at run time" in events[0][1]["error"]
        with other.worker(worker="w2", **settings):
            until(lambda: len(events) == 3)
    assert {event for event, _ in events[1:]} == {"schedule.refused", "schedule.taken"}
    (taken,) = (fields for event, fields in events if event == "schedule.taken")
    assert (taken["before"], taken["by"]) == (task.name, "w1")
    assert app.routines["clean-up"].status().task == taken["task"] != task.name


def test_event_emitted_when_a_schedule_fires_has_the_job_id_and_due_time_as_readable_strings(
    app: App, tmp_path: Path
) -> None:
    events: list[dict[str, object]] = []

    @app.routine(every="1h", name="hourly")
    def run() -> None: ...

    def emit(event: str, /, **fields: object) -> None:
        if event == "schedule.fired":
            events.append(fields)

    with worker(app, tmp_path, emit=emit):
        until(lambda: events)
    (firing,) = app.routines["hourly"].history()
    assert events == [{"schedule": "hourly", "due_at": firing.due_at.isoformat(), "job": str(firing.job_id)}]


@pytest.mark.slow
def test_deploy_that_moves_one_routine_and_renames_another(app: App, shared_url: str, tmp_path: Path) -> None:
    def report() -> None: ...
    def cleanup() -> None: ...

    app.routine(every="1d")(report)
    app.routine(name="old-name", cron="0 0 29 2 *")(cleanup)
    app.queues["default"].pause()
    with worker(app, tmp_path):
        until(lambda: list(app.jobs.list()))
    app.queues["default"].resume()

    with App(shared_url) as deployed:
        report.__module__ = "shop.reports"
        deployed.routine(every="1d")(report)
        deployed.routine(name="new-name", cron="0 0 29 2 *")(cleanup)
        with worker(deployed, tmp_path):
            until(lambda: deployed.routines["report"].status().successes)
            assert [job.task.startswith("shop.reports.") for job in deployed.jobs.list()] == [True]
            assert deployed.routines["new-name"].status().state == "idle"
            assert "is dormant" in deployed.routines["old-name"].why()[0]
