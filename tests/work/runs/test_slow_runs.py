"""Test late returns and the stacks of slow runs, with real executors and a manual clock."""

import asyncio
import threading
from contextlib import suppress
from random import Random
from threading import Event

import pytest
from msgspec.structs import replace

from relet import App, Cancel, Context, Flow, Reject, Snooze, State
from relet.clock import ManualClock
from relet.errors import Halted
from relet.job.outcome import Ended
from relet.store.port.values import LogLine
from relet.testing import relet_test
from relet.work.executors.event_loop import LoopExecutor
from relet.work.executors.thread_pool import ThreadPool
from relet.work.lock_watch import LockWatch
from relet.work.runs.context_backend import RunStop
from relet.work.runs.pace import Pace
from relet.work.runs.run import NullExecutor
from relet.work.runs.runner import Executors, Runner
from relet.work.runs.slow_runs import SlowRuns
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until
from tests.work.factories import claim

SESSION = b"s" * 16


class Rig:
    """Runs one job, which waits in `ask_the_bank` until `finish` is called."""

    def __init__(self):
        self.app = App("sqlite:///:memory:")
        self.clock = ManualClock()
        self.events = []
        self.runner = Runner(
            self.app.tasks,
            self.clock,
            Random(0),
            lambda event, **_: self.events.append(event),
            worker="w",
            cancel_grace_us=20 * SECOND,
        )
        self.runner.executors = Executors(LoopExecutor(self.runner, 1), ThreadPool(self.runner, 1), NullExecutor())
        self.runner.open(SESSION)
        self.slow_runs = SlowRuns(self.runner.runs)
        self.has_asked = Event()
        self.has_answered = Event()

    def ask_the_bank(self, password="hunter2"):
        self.has_asked.set()
        self.has_answered.wait(WAIT_SECONDS)

    async def ask_the_bank_async(self, password="hunter2"):
        asyncio.get_running_loop().call_soon(self.has_asked.set)
        await asyncio.to_thread(self.has_answered.wait, WAIT_SECONDS)

    def start(self, function, **options):
        self.app.task(name="t", **options)(function)
        self.runner.start(SESSION, [replace(claim(1), task="t")])
        assert self.has_asked.wait(WAIT_SECONDS)
        (self.run,) = self.runner.runs.values()
        self.after(0)

    def after(self, seconds):
        self.clock.advance(seconds * SECOND)
        self.runner.sweep(self.clock.steady())
        self.slow_runs.check(self.clock.steady())

    def finish(self):
        self.has_answered.set()
        until(lambda: self.runner.ended)
        return self.runner.ended[0][1]

    def log(self):
        return "\n".join(note.message for note in self.runner.notes if isinstance(note, LogLine))


@pytest.fixture
def rig():
    rig = Rig()
    yield rig
    rig.has_answered.set()
    rig.runner.executors.loop.close()
    rig.runner.executors.threads.close()


def hiding_async(function):
    def wrapper():
        return function()

    return wrapper


def swallow_the_stop(ctx):
    with suppress(Halted):
        ctx.raise_if_cancelled()


@pytest.mark.parametrize(
    ("afterwards", "ended"),
    [
        pytest.param(lambda ctx: None, Ended.SUCCESS, id="nothing"),
        pytest.param(lambda ctx: [ctx.progress(100), ctx.log("done")], Ended.SUCCESS, id="reports"),
        pytest.param(lambda ctx: ctx.cancelled, Ended.TIMEOUT, id="cancelled"),
        pytest.param(lambda ctx: ctx.stopping, Ended.TIMEOUT, id="stopping"),
        pytest.param(lambda ctx: ctx.will_run_again(), Ended.TIMEOUT, id="will_run_again"),
        pytest.param(swallow_the_stop, Ended.TIMEOUT, id="raise_if_cancelled"),
        pytest.param(lambda ctx: 1 / 0, Ended.TIMEOUT, id="exception"),
    ],
)
def test_late_return_counts_unless_the_function_may_have_stopped_early(rig, afterwards, ended):
    def task(ctx: Context) -> None:
        ctx.raise_if_cancelled()
        rig.ask_the_bank()
        afterwards(ctx)

    rig.start(task, timeout="1m")
    rig.after(60)
    rig.after(19)

    assert rig.finish().ended is ended


@pytest.mark.parametrize(
    ("error", "has_looked", "late_s", "ended"),
    [
        (Reject("no"), False, 19, Ended.REJECT),
        (Cancel("no"), False, 19, Ended.CANCEL),
        (Cancel("no"), True, 19, Ended.TIMEOUT),
        (Reject("no"), False, 20, Ended.TIMEOUT),
        (Snooze(1), False, 19, Ended.TIMEOUT),
    ],
)
def test_late_reject_or_cancel_counts_like_a_late_return(rig, error, has_looked, late_s, ended):
    def task(ctx: Context) -> None:
        rig.ask_the_bank()
        if has_looked:
            ctx.raise_if_cancelled()
        raise error

    rig.start(task, timeout="1m")
    rig.after(60)
    rig.after(late_s)

    assert rig.finish().ended is ended


@pytest.mark.slow
def test_sentrys_hook_does_not_forfeit_a_late_reject(rig):
    from relet.contrib.sentry import instrument

    def task() -> None:
        rig.ask_the_bank()
        raise Reject

    instrument(rig.app)
    rig.start(task, timeout="1m")
    rig.after(60)

    assert rig.finish().ended is Ended.REJECT


def test_late_return_of_an_awaitable_that_has_swallowed_its_cancellation_does_not_count(rig):
    async def body():
        with suppress(asyncio.CancelledError):
            await rig.ask_the_bank_async()

    rig.start(hiding_async(body), timeout="1m")
    rig.after(60)

    assert rig.finish().ended is Ended.TIMEOUT


def pass_the_deadline(rig):
    rig.run.began -= 71 * 10**9  # A run measures its own duration by the real clock.


@pytest.mark.parametrize(
    ("incident", "ended"),
    [
        pytest.param(lambda rig: None, Ended.SUCCESS, id="none"),
        pytest.param(lambda rig: rig.runner.cancel(rig.run.claim.job_id, "", SECOND), Ended.TIMEOUT, id="cancel"),
        pytest.param(lambda rig: rig.runner.fence(SESSION, ""), Ended.RELEASE, id="lost lease"),
        pytest.param(pass_the_deadline, Ended.TIMEOUT, id="deadline"),
        pytest.param(lambda rig: rig.after(20), Ended.TIMEOUT, id="end of the grace"),
    ],
)
def test_other_reasons_to_stop_win_over_a_late_return(rig, incident, ended):
    rig.start(rig.ask_the_bank, timeout="1m", deadline="70s")
    rig.after(60)
    incident(rig)

    assert rig.finish().ended is ended


def test_abandoned_run_is_not_told_that_its_return_counts(rig):
    """Django's integration asks before it sends the signal for a success."""
    rig.start(rig.ask_the_bank, timeout="1m")
    rig.after(60)
    assert rig.run.accept_late_return()

    rig.after(20)
    assert not rig.run.accept_late_return()


def waiting_function(rig, kind):
    async def awaits():
        await rig.ask_the_bank_async()

    async def blocks_the_loop():
        rig.ask_the_bank()

    async def gathers():
        await asyncio.gather(asyncio.sleep(0), rig.ask_the_bank_async())

    functions = {"async": awaits, "blocked loop": blocks_the_loop, "gather": gathers}
    return {"thread": rig.ask_the_bank, "awaitable": hiding_async(awaits), **functions}[kind]


KINDS = ["thread", "async", "blocked loop", "gather", "awaitable"]


@pytest.mark.parametrize("kind", KINDS)
def test_timeout_keeps_the_stack_without_local_values(rig, kind):
    rig.start(waiting_function(rig, kind), timeout="1m")
    rig.after(60)
    if kind == "thread":
        rig.after(20)
    settle = rig.finish()

    assert settle.ended is Ended.TIMEOUT
    assert "in ask_the_bank" in settle.stack
    assert "hunter2" not in settle.stack


@pytest.mark.parametrize("kind", KINDS)
def test_run_without_progress_logs_its_stack_once_after_ten_minutes(rig, kind):
    rig.start(waiting_function(rig, kind))
    rig.after(595)
    assert rig.log() == ""

    rig.after(5)
    assert "in ask_the_bank" in rig.log()

    rig.run.context.progress(50)
    for _ in range(3):
        rig.after(600)
    assert rig.log().count("no progress for 10m") == 1
    assert "hunter2" not in rig.log()
    assert rig.finish().ended is Ended.SUCCESS


@pytest.mark.parametrize("kind", KINDS)
def test_each_lock_of_a_whole_lease_logs_the_stack_once(rig, kind):
    events = []
    watch = LockWatch(rig.runner, None, 90 * SECOND, rig.clock, lambda _, **fields: events.append(fields))
    rig.start(waiting_function(rig, kind))
    for seconds in (89, 89, 300, 90):
        for _ in range(seconds + 1):
            watch.record_wait()
            rig.clock.advance(SECOND)
        watch.record_write()
    until(lambda: all(thread.name != "relet-lock-report" for thread in threading.enumerate()))

    assert ["in ask_the_bank" in event["stack"] for event in events if "job" in event] == [True, True]
    assert "hunter2" not in str(events)


def test_progress_postpones_the_stack(rig):
    rig.start(waiting_function(rig, "thread"))
    rig.run.context.progress(50)
    rig.after(600)
    assert rig.log() == ""

    rig.after(600)
    assert "in ask_the_bank" in rig.log()


def test_continuous_routine_logs_no_stack(rig):
    rig.start(waiting_function(rig, "thread"))
    rig.run.pace = Pace(SECOND)
    rig.after(600)

    assert rig.log() == ""


def test_job_that_waits_behind_a_blocked_loop_is_requeued_despite_at_most_once(rig):
    rig.start(waiting_function(rig, "blocked loop"), at_most_once=True)
    rig.runner.start(SESSION, [replace(claim(2), task="t")])
    for run in rig.runner.with_flags(0):
        rig.runner.stop(run, RunStop(Ended.RELEASE, "deploy"), SECOND)
    rig.after(1)

    assert [(settle.to, settle.started) for _, settle in rig.runner.ended] == [(State.DEAD, True), (State.READY, False)]


@pytest.mark.slow
def test_step_that_times_out_keeps_its_stack(rig):
    @rig.app.task(timeout="1s", retry=1)
    def charge() -> None:
        rig.ask_the_bank()

    @rig.app.task
    def order(flow: Flow) -> None:
        flow.step(charge.call())

    with relet_test(rig.app) as t:
        job = order.enqueue()
        t.run_until_idle()
        assert "in ask_the_bank" in rig.app.dead.get(job.id).stack


def test_stall_timeout_counts_from_the_last_progress_and_not_while_the_store_is_awaited(rig: Rig):
    def import_pages(ctx: Context):
        rig.ask_the_bank()
        ctx.raise_if_cancelled()

    rig.start(import_pages, stall_timeout="1m")
    rig.after(50)
    rig.run.context.progress(1)
    rig.after(50)
    with rig.run.waiting_for_store():
        with rig.run.waiting_for_store():
            rig.after(600)
        rig.after(600)
    rig.after(9)
    assert rig.run.stop is None

    rig.after(1)
    settle = rig.finish()
    assert (settle.ended, settle.error) == (Ended.TIMEOUT, "stalled: it reported no progress for 1m")
    assert "import_pages" in settle.stack


def test_plain_function_that_returns_soon_after_a_stall_succeeds(rig: Rig):
    rig.start(waiting_function(rig, "thread"), stall_timeout="1m")
    rig.after(60)

    assert rig.finish().to is State.SUCCEEDED
    assert rig.events[0] == "job.timeout"


def test_stall_timeout_of_a_continuous_routine_limits_each_call_but_not_the_pause_between(rig: Rig):
    rig.start(waiting_function(rig, "thread"), stall_timeout="1m")
    rig.run.pace = Pace(600 * SECOND)
    rig.runner.end_pass(rig.run)
    rig.after(600)
    rig.runner.begin_pass(rig.run)
    rig.after(59)
    assert rig.run.stop is None

    rig.after(1)
    assert rig.run.stop.ended is Ended.TIMEOUT
