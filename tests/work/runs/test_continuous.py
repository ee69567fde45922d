"""Test what ends the loop of a continuous routine."""

import asyncio
from collections.abc import Callable
from random import Random

import pytest
from msgspec.structs import replace

from relet import App, Cancel, Reject, Snooze
from relet.clock import ManualClock
from relet.job.job import Fired, Options, encode_options
from relet.job.outcome import Ended
from relet.job.stored_texts import KEPT_UP
from relet.runtime.events import silent
from relet.work.runs.continuous import run_passes, run_passes_on_loop
from relet.work.runs.run import NullExecutor
from relet.work.runs.runner import Executors, Runner
from tests.support.units import SECOND
from tests.work.factories import claim

SESSION = b"s" * 16

pytestmark = pytest.mark.parametrize("is_async", [False, True])


def run_routine(body: Callable[[Runner], object], is_async: bool) -> tuple[Ended, int]:
    """Run `body` as a continuous routine. Return how the loop ended, and the number of successful calls."""

    def poll() -> object:
        return body(runner)

    async def poll_async() -> object:
        return body(runner)

    app = App("sqlite:///:memory:")
    app.routine(continuous=True, idle="1ms", name="t")(poll_async if is_async else poll)
    (task,) = app.tasks
    runner = Runner(app.tasks, ManualClock(), Random(0), silent, worker="w", cancel_grace_us=SECOND)
    runner.executors = Executors(NullExecutor(), NullExecutor(), NullExecutor())
    runner.open(SESSION)
    runner.start(
        SESSION, [replace(claim(1), task=task, options=encode_options(Options(fire=Fired("t", 0, cause=KEPT_UP))))]
    )
    (run,) = runner.runs.values()
    assert runner.prepare(run) is None
    assert run.pace is not None
    outcome = asyncio.run(run_passes_on_loop(run, run.pace, runner)) if is_async else run_passes(run, run.pace, runner)
    return outcome.ended, run.pace.completed


@pytest.mark.parametrize(
    ("verdict", "ended"), [(Snooze(5), Ended.SNOOZE), (Reject(), Ended.REJECT), (Cancel(), Ended.CANCEL)]
)
def test_always_running_task_stops_repeating_when_it_returns_snooze_reject_or_cancel(
    is_async: bool, verdict: object, ended: Ended
):
    results = [None, "done", verdict]
    assert run_routine(lambda _: results.pop(0), is_async) == (ended, 2)


def test_cancelled_iteration_of_an_always_running_task_does_not_count_as_a_success(is_async: bool):
    assert run_routine(lambda runner: runner.cancel(claim(1).job_id, "no", SECOND), is_async) == (Ended.CANCEL, 0)


def test_no_call_begins_past_the_lease(is_async: bool):
    def outlast_lease(runner: Runner) -> None:
        runner.lease_deadline = lambda: 0

    assert run_routine(outlast_lease, is_async) == (Ended.RELEASE, 1)
