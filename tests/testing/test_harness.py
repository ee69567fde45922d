"""Test that the test harness runs jobs as a worker does, and that its simulated faults behave like real ones."""

import asyncio
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from relet import App, Cancel, Context, Reject, Retry, RetryLater, Snooze, State, current
from relet.errors import JobFailed, LeaseLost, PayloadError, ResultTimeout
from relet.testing import Harness, relet_test


@dataclass
class Pet:
    name: str


@dataclass
class Cat(Pet):
    lives: int = 9


@pytest.fixture
def app(tmp_path: Path) -> App:
    return App(f"sqlite:///{tmp_path}/untouched.db")


@pytest.fixture
def t(app: App, tmp_path: Path):
    with relet_test(app) as harness:
        yield harness
    assert list(tmp_path.iterdir()) == []


@pytest.fixture
def runs() -> list:
    return []


@pytest.fixture
def charge(app: App, runs: list):
    @app.task(name="charge", retry=Retry(3, first="10s", jitter=False))
    def charge(ctx: Context, order_id: int, cents: int = 100) -> str:
        runs.append((order_id, ctx.lease.token))
        ctx.progress(50)
        return f"charged {order_id}"

    return charge


def test_assert_enqueued_helper_can_match_on_a_subset_of_the_arguments(t: Harness, charge) -> None:
    t.refute_enqueued(charge)
    charge.enqueue(7)
    job = charge.enqueue(8, cents=5)
    assert t.assert_enqueued(charge, order_id=8, cents=5) == job
    t.assert_enqueued(charge, order_id=7, cents=100)  # `cents` matches the parameter's default.
    assert len(t.enqueued(charge)) == 2
    t.refute_enqueued(charge, order_id=7, cents=5)
    with pytest.raises(AssertionError, match=r"charge\(order_id=9\) was not enqueued.*\n.*charge .*ready"):
        t.assert_enqueued(charge, order_id=9)
    with pytest.raises(AssertionError, match="was enqueued 1 times"):
        t.refute_enqueued(charge, order_id=7)
    with pytest.raises(TypeError, match="no parameter 'order'"):
        t.assert_enqueued(charge, order=9)


def test_harness_runs_jobs_in_priority_order(t: Harness, charge, runs: list) -> None:
    charge.enqueue(1)
    charge.options(priority="high").enqueue(2)
    with pytest.raises(AssertionError, match="is ready"):
        t.result(charge, order_id=1)
    assert t.run_until_idle() == 2
    assert runs == [(2, 1), (1, 1)]
    result = t.result(charge, order_id=1)
    assert (result.ok, result.value, result.failed) == (True, "charged 1", 0)
    with pytest.raises(AssertionError, match="was not enqueued"):
        t.result(charge, order_id=3)


def test_delayed_job_runs_only_after_clock_is_advanced(t: Harness, charge, runs: list) -> None:
    charge.options(delay="5m").enqueue(7)
    assert t.run_until_idle() == 0
    t.advance("4m")
    assert t.run_until_idle() == 0
    t.advance("1m")
    assert t.run_until_idle() == 1


def test_failing_job_is_retried_after_each_backoff_and_ends_as_a_dead_letter(app: App, t: Harness) -> None:
    @app.task(name="fails", retry=Retry(3, first="10s", jitter=False))
    def fails() -> None:
        raise ValueError("no")

    job = fails.enqueue()
    assert t.run_until_idle() == 1
    t.advance("10s")
    assert t.run_until_idle() == 1
    assert t.run_until_idle(skip_ahead=True) == 1
    result = t.result(fails)
    assert (result.ok, result.state, result.error, result.failed) == (False, State.DEAD, "ValueError: no", 3)
    with pytest.raises(JobFailed):
        _ = result.value
    assert [dead.id for dead in app.dead.list()] == [job.id]


def test_async_task_can_read_its_current_job_and_postpone_itself_by_raising_snooze(app: App, t: Harness) -> None:
    @app.task(name="later")
    async def later(n: int) -> int:
        await asyncio.sleep(0)
        if current().epoch == 1:
            raise Snooze("1h")
        return n

    later.enqueue(3)
    assert t.run_until_idle() == 1
    t.advance("1h")
    t.run_until_idle()
    assert t.result(later).value == 3


def test_harness_works_inside_async_test(app: App) -> None:
    @app.task(name="later")
    async def later() -> int:
        await asyncio.sleep(0)
        return 3

    async def main() -> int:
        with relet_test(app) as t:
            await later.aenqueue()
            t.run_until_idle()
            return t.result(later).value

    assert asyncio.run(main()) == 3


def test_harness_can_cap_the_number_of_runs_of_a_task_that_keeps_enqueuing_itself(app: App, t: Harness) -> None:
    @app.task(name="again")
    def again() -> None:
        current().log("again")
        again.options(delay=0).enqueue()

    again.enqueue()
    assert t.run_at_most({again: 3}) == 3
    assert len(t.enqueued(again)) == 4


def test_play_reports_the_total_of_its_runs_when_it_gives_up(
    app: App, t: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.testing.harness.MAX_RUNS", 5)

    @app.task(name="again")
    def again() -> None:
        again.options(delay="1m").enqueue()

    again.enqueue()
    with pytest.raises(AssertionError, match="stopped after 5 runs"):
        t.play("1h")


def test_unserializable_result_fails_job(app: App, t: Harness) -> None:
    @app.task(name="bad", retry=1)
    def bad() -> object:
        return object()

    bad.enqueue()
    t.run_until_idle()
    assert "result not serialisable" in t.result(bad).error


def test_job_fails_if_its_result_would_lose_fields_when_serialized(app: App, t: Harness) -> None:
    @app.task(name="adopt")
    def adopt() -> Pet:
        return Cat("Tom", 7)

    job = adopt.enqueue()
    t.run_until_idle()
    assert len(job.attempts) == 1
    assert "a Cat would come back as a Pet, without 'lives'" in t.result(adopt).error
    assert "what it returned is kept here as JSON, and it is not tried again" in t.result(adopt).error
    assert '{"name":"Tom","lives":7}' in app.dead.get(job.id).stack


async def in_a_group(error: Exception) -> None:
    async def fail() -> None:
        raise error

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())
        group.create_task(asyncio.sleep(60))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "outcomes", "state"),
    [
        (OSError("no route"), ["failure"] * 3, State.DEAD),
        (ValueError("bad"), ["failure"], State.DEAD),
        (Reject("never"), ["reject"], State.DEAD),
        (Cancel("no longer wanted"), ["cancel"], State.CANCELLED),
        (RetryLater("1h"), ["retry_later"] * 3, State.DEAD),
    ],
)
def test_exception_group_from_an_asyncio_task_group_is_handled_like_the_exception_inside_it(
    app: App, t: Harness, error: Exception, outcomes: list[str], state: State
) -> None:
    @app.task(name="fetch", retry=Retry(3, on=(OSError,), backoff="fixed"))
    async def fetch() -> None:
        await in_a_group(error)

    job = fetch.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert [attempt.outcome for attempt in job.attempts] == outcomes
    assert job.state is state


def test_task_that_advances_clock_past_timeout_times_out(app: App, t: Harness) -> None:
    @app.task(name="slow", timeout="1m", retry=1)
    def slow() -> None:
        t.clock.advance(61_000_000)

    slow.enqueue()
    t.run_until_idle()
    assert [attempt.outcome for attempt in t.result(slow).job.attempts] == ["timeout"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "before", "after"),
    [("claim", [], [2]), ("mid", [1], [1, 2]), ("before_commit", [1], [1, 2]), ("after_commit", [1], [1])],
)
def test_job_runs_again_after_a_simulated_crash_only_if_its_result_was_not_yet_saved(
    t: Harness, charge, runs: list, at, before: list, after: list
) -> None:
    charge.enqueue(7)
    job = t.crash(charge, at)
    assert [token for _, token in runs] == before
    t.run_until_idle()
    assert [token for _, token in runs] == after
    assert job.result(0) == "charged 7"
    assert job.info().attempts == 0


def test_simulated_crash_can_interrupt_a_task_midway(app: App, t: Harness, runs: list) -> None:
    """The task stops at its first call to a method of its context."""

    @app.task(name="two_steps")
    def two_steps(ctx: Context) -> None:
        runs.append("first")
        ctx.progress(50)
        runs.append("second")

    two_steps.enqueue()
    t.crash(two_steps, at="mid")
    assert runs == ["first"]


def test_late_result_from_a_simulated_worker_that_lost_its_lease_is_rejected(t: Harness, charge, runs: list) -> None:
    charge.enqueue(7)
    job = t.zombie(charge, for_="60s")
    assert runs == [(7, 2), (7, 1)]
    assert [attempt.outcome for attempt in job.attempts] == ["lost", "success"]


def test_lease_check_stops_a_task_that_has_lost_its_lease(app: App, t: Harness, runs: list) -> None:
    @app.task(name="careful")
    def careful(ctx: Context) -> None:
        try:
            ctx.lease.check()
        except LeaseLost:
            runs.append("lost")
            raise
        runs.append("paid")

    careful.enqueue()
    t.zombie(careful)
    assert runs == ["paid", "lost"]


def test_harness_fails_the_test_if_the_store_accepts_a_result_from_a_zombie_worker(
    t: Harness, charge, monkeypatch
) -> None:
    charge.enqueue(7)
    monkeypatch.setattr(Harness, "_run_due_jobs", lambda *_: 0)  # No other worker takes the job.
    monkeypatch.setattr(Harness, "advance", lambda *_: None)  # The lease does not expire.
    with pytest.raises(AssertionError, match=r"should have refused .* was accepted instead"):
        t.zombie(charge)


def test_simulating_a_crash_or_a_lost_lease_raises_an_error_when_no_job_is_due(t: Harness, charge) -> None:
    for fault in (t.crash, t.zombie):
        with pytest.raises(AssertionError, match="No job of charge is due"):
            fault(charge)


def test_child_job_enqueued_in_ctx_transaction_is_created_once_even_if_the_parent_crashes(app: App, t: Harness) -> None:
    @app.task(name="child")
    def child(n: int) -> None: ...

    @app.task(name="parent")
    def parent(ctx: Context) -> None:
        with ctx.transaction() as conn:
            child.options(tx=conn).enqueue(1)

    parent.enqueue()
    t.crash(parent, at="before_commit")
    t.refute_enqueued(child)
    t.run_until_idle()
    assert len(t.enqueued(child)) == 1


def test_harness_enqueues_a_job_normally_and_ignores_the_transaction_passed_by_the_caller(
    app: App, t: Harness, charge
) -> None:
    with app.bind(object()):
        charge.options(tx=object()).enqueue(7)
    t.assert_enqueued(charge, order_id=7)


def test_harness_by_default_runs_a_task_that_requires_a_gpu(app: App) -> None:
    @app.task(name="render", requires={"gpu": "a100"})
    def render() -> None: ...

    with relet_test(app) as t:
        render.enqueue()
        assert t.run_until_idle() == 1
    with relet_test(app, offers=()) as t:
        render.enqueue()
        assert t.run_until_idle() == 0


def test_app_gets_its_own_database_and_clock_back_when_the_harness_exits(app: App, charge, tmp_path: Path) -> None:
    clock = app.clock
    with relet_test(app):
        charge.enqueue(7)
        assert not (tmp_path / "untouched.db").exists()
    assert app.jobs.list() == []
    assert (tmp_path / "untouched.db").exists()
    assert app.clock is clock
    app.close()


def test_inline_mode_runs_job_to_completion_on_enqueue(app: App, runs: list) -> None:
    @app.task(name="child")
    def child(n: int) -> int:
        runs.append(n)
        if len(runs) == 1:
            raise ValueError("first time")
        return n

    @app.task(name="parent")
    def parent(n: int) -> int:
        return child.options(delay="1h").enqueue(n).result(0)

    with app.inline():
        assert parent.enqueue(3).result(0) == 3
        assert asyncio.run(child.aenqueue(4)).created
        with pytest.raises(PayloadError):
            child.enqueue("x")
    assert runs == [3, 3, 4]


@pytest.mark.slow
def test_pytest_fixture_provides_and_cleans_up_harness(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(
        """
from relet import App

app = App("sqlite:///theirs.db")

@app.task
def add(a: int) -> int:
    return a + 1

def test_add(relet_test):
    t = relet_test(app)
    add.enqueue(1)
    t.run_until_idle()
    assert t.result(add, a=1).value == 2

def test_nothing_is_left(relet_test):
    relet_test(app).refute_enqueued(add)
"""
    )
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:schemathesis", "-W", "error"]
    plugin = [] if _is_registered() else ["-p", "relet.contrib.pytest_plugin"]
    done = subprocess.run(
        [*command, *plugin, "test_theirs.py"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "PYTEST_ADDOPTS": ""},
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr
    assert not (tmp_path / "theirs.db").exists()


def _is_registered() -> bool:
    from importlib.metadata import entry_points

    return any(entry.value == "relet.contrib.pytest_plugin" for entry in entry_points(group="pytest11"))


def test_harness_enqueues_a_scheduled_task_only_when_the_test_fires_it(app: App, runs: list) -> None:
    @app.routine(every="5m")
    def fetch() -> None:
        runs.append("fetch")

    @app.routine(cron="0 * * * *", depends_on=["fetch"])
    def digest() -> None:
        runs.append("digest")

    with relet_test(app) as t:
        assert (t.run_until_idle(), runs) == (0, [])
        assert (t.fire(), t.fire()) == (["fetch"], [])
        t.advance("1h")
        assert t.run_until_idle() == 1
        assert t.fire() == ["digest", "fetch"]
        t.run_until_idle()
        status = app.routines["digest"].status()
        assert (status.successes, status.waits_for) == (1, ())


@pytest.mark.slow
def test_harness_simulates_a_whole_day_of_scheduled_runs_and_their_retries(app: App, runs: list) -> None:
    @app.routine(every="1h", retry=Retry(2, first="10m", jitter=False))
    def fetch(ctx: Context) -> None:
        runs.append(ctx.attempt)
        if len(runs) % 2:
            raise OSError("no route")

    with relet_test(app) as t:
        begun = t.clock.now()
        assert t.play("1d") == 49
        assert (runs, t.clock.now() - begun) == ([1, 2] * 24 + [1], 86_400_000_000)
        assert app.routines["fetch"].status().successes == 24
        assert (t.play("1m"), t.play("9m")) == (0, 1)


@pytest.mark.slow
def test_harness_does_not_hang_on_a_schedule_with_an_invalid_time_zone(app: App) -> None:
    @app.routine(cron="0 * * * *", tz="Europe/Oslo")
    def digest() -> None: ...

    @app.task
    def spoil(ctx: Context) -> None:
        with ctx.transaction() as connection:
            connection.execute(
                "update relet_schedule set next_at = 0, definition = replace(definition, 'Europe/Oslo', 'Mars/One')"
            )

    with relet_test(app) as t:
        spoil.enqueue()
        assert (t.run_until_idle(), t.play("10s")) == (1, 0)


@pytest.mark.parametrize("pass_time", [lambda t: t.run_until_idle(skip_ahead=True), lambda t: t.play("3m")])
def test_harness_runs_rate_limited_jobs_as_its_clock_advances(app: App, pass_time) -> None:
    app.queue("slow", rate="3/min")

    @app.task(name="slow", queue="slow")
    def slow(n: int) -> int:
        return n

    with relet_test(app) as t:
        jobs = [slow.enqueue(n) for n in range(7)]
        assert t.run_until_idle() == 3
        assert pass_time(t) == 4
        assert all(job.state == "succeeded" for job in jobs)


def test_waiting_for_a_result_before_running_the_job_names_the_missing_call(app: App):
    @app.task
    def greet() -> None: ...

    with relet_test(app), pytest.raises(ResultTimeout, match=r"call t\.run_until_idle\(\) first"):
        greet.enqueue().result("1ms")


def test_mixin_may_have_a_method_for_which_the_harness_has_a_hint(app: App) -> None:
    class Helpers:
        def drain(self) -> str:
            return "drained"

    class OwnHarness(Harness, Helpers): ...

    with OwnHarness(app) as t:
        assert t.drain() == "drained"
        assert not hasattr(t, "run_all")
