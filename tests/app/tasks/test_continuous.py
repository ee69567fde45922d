"""Test continuous routines and class-based routines, with real workers.

A continuous routine calls its function repeatedly within one run. Each call is an iteration, or "pass".
"""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Event
from typing import Any, ClassVar

import pytest

from relet import App, Context, Fire, Retry, Routine
from relet.app.tasks.routine import RoutineOptions
from relet.clock import SystemClock
from relet.errors import DefinitionError, Refused, UsageError
from relet.records import RoutineStatus
from relet.testing import relet_test
from tests.support.sqlite import put_database
from tests.support.units import MINUTE
from tests.support.waiting import until


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


@pytest.fixture
def lite(tmp_path: Path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as made:
        yield made


def worker(app: App, tmp_path: Path, **given: Any) -> Any:
    return app.worker(**{"poll": "50ms", "cancel_grace": "1m", "lock_dir": str(tmp_path / "locks"), **given})


@pytest.mark.slow
def test_all_iterations_of_a_looping_task_run_in_the_same_job(app: App, tmp_path: Path) -> None:
    """Each iteration counts as a success."""
    passes: list[tuple[str, Any]] = []

    @app.routine(continuous=True, idle="10ms")
    def plain(ctx: Context) -> None:
        passes.append(("plain", (ctx.job_id, ctx.epoch)))

    @app.routine(continuous=True, idle=0)
    async def on_loop(ctx: Context) -> int:
        passes.append(("on-loop", (ctx.job_id, ctx.epoch)))
        await asyncio.sleep(0.01)
        return 7

    with worker(app, tmp_path):
        for name in ("plain", "on-loop"):
            status = until(lambda: _passed(app, name))  # noqa: B023
            assert (status.mode, status.rule, status.consecutive_failures) == ("continuous", "all the time", 0)
            with pytest.raises(Refused, match="it is continuous and starts its runs itself"):
                app.routines[name].trigger()
    for name in ("plain", "on-loop"):
        runs = [run for which, run in passes if which == name]
        assert len(runs) > 3
        assert len(set(runs)) == 1
        status = app.routines[name].status()
        assert status.successes == len(runs), "the last passes are reported before the worker stops"
        assert [row.releases for row in app.jobs.list() if row.id == runs[0][0]] == [1]


def _passed(app: App, name: str) -> RoutineStatus | None:
    """Return the routine's status once the store has recorded four successful iterations, or None until then."""
    found = next((status for status in app.routines.list() if status.name == name), None)
    return found if found is not None and found.successes > 3 else None


@pytest.mark.slow
def test_attempt_number_rises_after_a_failed_iteration_and_resets_after_a_successful_one(
    lite: App, tmp_path: Path
) -> None:
    attempts: list[int] = []

    @lite.routine(continuous=True, idle=0, retry=Retry(3, backoff="fixed", first=0.01), max_consecutive_failures=1)
    def shaky(ctx: Context) -> None:
        attempts.append(ctx.attempt)
        if len(attempts) % 3:
            raise ValueError("no luck")

    with worker(lite, tmp_path):
        until(lambda: len(attempts) > 12)
    assert attempts[:12] == [1, 2, 3] * 4
    status = lite.routines["shaky"].status()
    assert (status.enabled, len(lite.dead.list())) == (True, 0)


@pytest.mark.slow
def test_always_running_task_is_disabled_after_too_many_consecutive_failures(app: App, tmp_path: Path) -> None:
    @app.routine(continuous=True, idle=0, retry=Retry(1), max_consecutive_failures=2)
    def broken() -> None:
        raise ValueError("no luck")

    with worker(app, tmp_path):
        until(app.routines.list)
        until(lambda: not app.routines["broken"].status().enabled)
    status = app.routines["broken"].status()
    assert (status.disable_reason, status.consecutive_failures) == ("its last 2 runs failed", 2)
    assert "no luck" in (status.last_error or "")


@pytest.mark.slow
@pytest.mark.parametrize("style", ["plain", "on loop"])
def test_always_running_task_finishes_its_iteration_before_moving_to_another_worker(
    app: App, tmp_path: Path, style: str
) -> None:
    began, stop_seen, go_on = Event(), Event(), Event()
    ends: list[str] = []

    def do(ctx: Context) -> None:
        began.set()
        until(lambda: ctx.stopping)
        assert not ctx.cancelled
        stop_seen.set()
        assert go_on.wait(10)
        ends.append("whole")

    async def do_on_loop(ctx: Context) -> None:
        await asyncio.to_thread(do, ctx)

    app.routine(name="keep", continuous=True)(do if style == "plain" else do_on_loop)
    one, two = worker(app, tmp_path), worker(app, tmp_path)
    with one:
        assert began.wait(10)
        began.clear()
        with two:
            one.drain()
            assert stop_seen.wait(10)
            assert not began.is_set(), "no other worker starts a pass before this one ends"
            go_on.set()
            assert one.wait(10)
            assert ends == ["whole"]
            assert began.wait(10)
    status = app.routines["keep"].status()
    assert (status.state, status.running, len(status.queued)) == ("queued", (), 1)


@pytest.mark.slow
@pytest.mark.parametrize("style", ["plain", "on loop"])
def test_worker_shutdown_interrupts_a_looping_task_that_sleeps_between_iterations(
    lite: App, tmp_path: Path, style: str
) -> None:
    began = Event()

    def do() -> None:
        began.set()

    async def do_on_loop() -> None:
        began.set()

    lite.routine(name="keep", continuous=True, idle="1h")(do if style == "plain" else do_on_loop)
    with worker(lite, tmp_path) as only:
        assert began.wait(10)
        only.drain("1m")
        assert only.wait(10)


def test_always_running_task_gets_a_shorter_shutdown_grace_period_than_normal_jobs(lite: App, tmp_path: Path) -> None:
    began: list[str] = []
    go_on = Event()

    @lite.routine(continuous=True, timeout="1h")
    async def endless() -> None:
        began.append("endless")
        await asyncio.Event().wait()

    @lite.task
    def job() -> str:
        began.append("job")
        assert go_on.wait(20)
        return "whole"

    with worker(lite, tmp_path, routine_grace="100ms", grace="1m") as only:
        handle = job.enqueue()
        until(lambda: sorted(began) == ["endless", "job"])
        (run,) = lite.routines["endless"].status().running
        only.drain()
        until(lambda: lite.job(run).state == "ready")
        assert handle.state == "running"
        go_on.set()
    assert handle.result(0) == "whole"


@pytest.mark.slow
def test_disabling_an_always_running_task_cancels_it_and_enabling_it_starts_it_again(app: App, tmp_path: Path) -> None:
    passes: list[Any] = []

    @app.routine(continuous=True, idle="1h")
    def keep(ctx: Context) -> None:
        passes.append(ctx.job_id)

    with worker(app, tmp_path) as only:
        until(lambda: passes)
        app.routines["keep"].disable("enough", by="ann")
        until(lambda: app.job(passes[0]).state == "cancelled")
        assert app.routines["keep"].status().state == "disabled"
        assert only.status().abandoned == 0, "the run was woken from its idle wait"
        app.routines["keep"].enable()
        until(lambda: len(passes) == 2)
    assert passes[0] != passes[1]


class SkippingClock(SystemClock):
    """The real clock, but a test can make its monotonic time skip ahead."""

    skipped_us = 0

    def steady(self) -> int:
        return super().steady() + self.skipped_us


@pytest.mark.slow
def test_timeout_of_an_always_running_task_applies_to_each_iteration_separately(lite: App, tmp_path: Path) -> None:
    clock = SkippingClock()
    epochs: list[int] = []

    @lite.routine(continuous=True, idle="20ms", timeout="10m", retry=Retry(2, backoff="fixed", first=0.01))
    async def keep(ctx: Context) -> None:
        epochs.append(ctx.epoch)
        if len(epochs) <= 3:
            clock.skipped_us += 6 * MINUTE
            only._runner.sweep(clock.steady())  # Check the timeouts now, as the watchdog does once a second.
        elif len(epochs) == 4:
            clock.skipped_us += 11 * MINUTE
            await asyncio.Event().wait()

    only = worker(lite, tmp_path, clock=clock, lease="1h", heartbeat="10s")
    with only:
        until(lambda: 2 in epochs)
    assert epochs[:5] == [1, 1, 1, 1, 2]
    (run,) = lite.routines["keep"].status().queued
    with lite._shared_store.use() as store:
        assert sorted(row.outcome for row in store.insights.attempts(run.bytes)) == ["release", "timeout"]


@pytest.mark.slow
def test_pause_between_iterations_does_not_count_toward_the_timeout(lite: App, tmp_path: Path) -> None:
    clock = SkippingClock()

    @lite.routine(continuous=True, idle="1h", timeout="10m")
    async def keep() -> None: ...

    with worker(lite, tmp_path, clock=clock, lease="1h", heartbeat="10s") as only:
        until(lambda: any(status.successes for status in lite.routines.list()))
        clock.skipped_us += 11 * MINUTE
        only._runner.sweep(clock.steady())
    (run,) = lite.routines["keep"].status().queued
    with lite._shared_store.use() as store:
        assert [row.outcome for row in store.insights.attempts(run.bytes)] == ["release"]


@pytest.mark.slow
def test_status_of_a_continuous_task_counts_its_standby_workers(app: App, tmp_path: Path) -> None:
    @app.routine(continuous=True, standby=1)
    def keep() -> None: ...

    def status() -> RoutineStatus | None:
        return next(iter(app.routines.list()), None)

    def standing_by(wanted: int) -> Callable[[], bool]:
        return lambda: bool((found := status()) and found.running and found.standing_by == wanted)

    with worker(app, tmp_path), worker(app, tmp_path, queues={"other": 1}):
        until(standing_by(0))
        with worker(app, tmp_path):
            until(standing_by(1))
        until(standing_by(0))


# ── declaring ─────────────────────────────────────────────────────────────────────────────────────────────────────────
def does_nothing() -> None: ...


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"every": "1s"}, "every cannot be used: a continuous routine runs all the time"),
        ({"cron": "* * * * *", "jitter": "1s"}, "cron, jitter cannot be used: a continuous routine"),
        ({"depends_on": ["other"]}, "depends_on cannot be used: a continuous routine"),
        ({"overlap": "allow", "deadline": "1m"}, "overlap, deadline cannot be used: a continuous"),
        ({"executor": "process", "cpu": "1m"}, "cpu cannot be used: a continuous"),
        ({"standby": -1}, "standby=-1 is below 0"),
        ({"replicas": 0}, "replicas=0 is not valid.* from 1 to 1,000"),
        ({"idle": "soon"}, "'soon' is not a duration"),
        ({"continuous": False, "idle": "1s", "every": "1s"}, "idle is for a routine with continuous=True"),
        ({"continuous": False, "replicas": 2, "standby": 1}, "replicas, standby is for a routine with continuous=True"),
    ],
)
def test_invalid_options_for_an_always_running_task_are_rejected(given: dict[str, Any], message: str) -> None:
    options: Any = {"continuous": True, **given}
    with pytest.raises(DefinitionError, match=message):
        App("sqlite://").routine(**options)(does_nothing)


def test_continuous_task_cannot_call_ctx_transaction() -> None:
    app = App("sqlite://")

    @app.routine(continuous=True)
    def keep(ctx: Context) -> None:
        with ctx.transaction():
            raise AssertionError("it was let in")

    with relet_test(app) as t:
        keep.options(max_attempts=1).enqueue()
        t.run_until_idle()
        assert "ctx.transaction() is not available in a continuous routine" in t.result(keep).error


# ── as classes ────────────────────────────────────────────────────────────────────────────────────────────────────────
class CleanUp(Routine):
    every = "1s"
    queue = "house"
    priority = "high"
    seen: ClassVar[list[Fire | None]] = []

    def run(self, ctx: Context) -> int:
        self.seen.append(ctx.fire)
        return 3


class KeepUp(Routine):
    name = "always"
    continuous = True
    idle = 0
    made: ClassVar[list["KeepUp"]] = []

    def __init__(self) -> None:
        self.made.append(self)
        self.passes = 0

    async def run(self, ctx: Context) -> None:
        self.passes += 1
        await asyncio.sleep(0.001)


@pytest.mark.slow
def test_class_based_scheduled_task_sees_its_current_and_previous_due_times(app: App, tmp_path: Path) -> None:
    CleanUp.seen.clear()
    KeepUp.made.clear()
    clean_up = app.routine(CleanUp)
    app.routine(KeepUp)
    with worker(app, tmp_path):
        until(lambda: len(CleanUp.seen) > 2 and KeepUp.made and KeepUp.made[0].passes > 3)
    assert len(KeepUp.made) == 1, "all passes of a run have one instance"
    first, second = CleanUp.seen[:2]
    assert first is not None
    assert second is not None
    assert (first.cause, first.schedule, first.previous) == ("due", "clean-up", None)
    assert second.previous == first.at
    assert (second.at - first.at).total_seconds() == 1 + second.missed
    status = app.routines["clean-up"].status()
    assert (status.mode, status.rule, status.task) == ("scheduled", "every second", clean_up.name)
    assert app.routines["always"].status().mode == "continuous"
    job = next(job for job in app.jobs.list() if job.task == clean_up.name)
    assert (job.queue, job.priority) == ("house", 2)


def test_periodic_task_has_a_scheduled_time_only_in_a_job() -> None:
    app = App("sqlite://")
    clean_up = app.routine(name="tidy", every="5m")(CleanUp)
    assert app._declared_schedules["tidy"].rule is not None
    CleanUp.seen.clear()
    assert clean_up.run_now().result == 3
    with relet_test(app) as t:
        clean_up.enqueue()
        t.run_until_idle()
        assert t.result(clean_up).value == 3
    assert [fire and fire.schedule for fire in CleanUp.seen] == [None, "tidy"]


def test_harness_runs_a_class_based_scheduled_task_each_time_it_is_due() -> None:
    app = App("sqlite://")
    clean_up = app.routine(CleanUp)
    CleanUp.seen.clear()
    with relet_test(app) as t:
        for _ in range(2):
            assert t.fire() == ["clean-up"]
            t.run_until_idle()
            t.advance("1s")
        assert t.result(clean_up).value == 3
    first, second = CleanUp.seen
    assert first is not None
    assert second is not None
    assert second.previous == first.at


def test_harness_runs_only_one_iteration_of_a_class_based_always_running_task() -> None:
    app = App("sqlite://")
    keep_up = app.routine(KeepUp)
    with relet_test(app) as t:
        keep_up.enqueue()
        assert t.run_until_idle() == 1
        assert t.result(keep_up).ok
        for _ in range(2):
            assert t.fire() == ["always"]
            assert t.run_until_idle() == 1, "in a test, a run is one pass"
            t.advance("1s")


def test_worker_refuses_to_start_if_scheduled_tasks_have_circular_or_unknown_dependencies(
    lite: App, tmp_path: Path
) -> None:
    class One(Routine):
        depends_on = ("two",)

        def run(self, ctx: Context) -> None: ...

    class Two(Routine):
        depends_on = ("three",)

        def run(self, ctx: Context) -> None: ...

    @lite.routine(depends_on=["one"])
    def three() -> None: ...

    lite.routine(One)
    with pytest.raises(DefinitionError, match="refers to 'two', which is not declared"):
        worker(lite, tmp_path).start()
    lite.routine(Two)
    with pytest.raises(DefinitionError, match=r"none could ever run: .*one -> two -> .*three"):
        worker(lite, tmp_path).start()


class Misspelt(Routine):
    evry = "5m"

    def run(self, ctx: Context) -> None: ...


class WithoutRun(Routine):
    every = "5m"


class RunWithArgument(Routine):
    def run(self, ctx: Context, path: str) -> None: ...  # pyright: ignore[reportIncompatibleMethodOverride]  wrong on purpose


class InitWithArgument(Routine):
    def __init__(self, path: str) -> None:
        self.path = path

    def run(self, ctx: Context) -> None: ...


def test_class_based_scheduled_task_inherits_the_options_that_it_does_not_override(lite: App) -> None:
    class Urgent(CleanUp):
        priority = 7

    job = lite.routine(Urgent).enqueue().info()
    assert (job.queue, job.priority) == ("house", 7)


def test_periodic_task_class_is_rejected_if_it_inherits_a_misspelt_option(lite: App) -> None:
    class Derived(Misspelt):
        every = "5m"

    with pytest.raises(DefinitionError, match="'evry' is not an option"):
        lite.routine(Derived)


def test_class_based_scheduled_tasks_support_every_option_of_the_routine_decorator() -> None:
    """Only a flow has a `version`. The handlers are not annotated, because a class may have methods with their names."""
    assert set(RoutineOptions.__annotations__) - set(Routine.__annotations__) == {"version", "on_failure", "on_cancel"}


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (Misspelt, "'evry' is not an option; did you mean 'every'"),
        (WithoutRun, "WithoutRun must override run"),
        (RunWithArgument, "method must take only self and ctx"),
        (InitWithArgument, r"constructor of InitWithArgument must take no arguments"),
    ],
)
def test_invalid_class_based_scheduled_task_is_rejected(kind: type[Routine], message: str) -> None:
    with pytest.raises(DefinitionError, match=message):
        App("sqlite://").routine(kind)


def test_misspelled_option_of_an_always_running_task_is_rejected_with_the_correct_spelling() -> None:
    options: Any = {"replica": 2}
    with pytest.raises(TypeError, match="did you mean 'replicas'"):
        App("sqlite://").routine(continuous=True, **options)
    assert issubclass(DefinitionError, UsageError)
