"""Test when the runner stops a run, which grace period the run gets, and that other runs are unaffected."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from relet import App, Retry
from relet.clock import ManualClock
from relet.job.job import Counters, Options, encode_options
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, Settle, settle
from relet.work.runs.context_backend import RunStop
from relet.work.runs.run import NullExecutor, Run
from relet.work.runs.runner import Executors, Runner
from tests.support.units import SECOND
from tests.work.factories import claim

SESSION, NEXT = b"s" * 16, b"n" * 16
GRACE_S = 5

app = App("sqlite:///:memory:")


@app.task(name="plain")
async def plain() -> None: ...


@app.task(name="bounded", timeout="60s", deadline="100s")
async def bounded() -> None: ...


class RunnerRig:
    """A runner with a manual clock, whose runs never finish by themselves."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.runner = Runner(app.tasks, self.clock, Random(0), self._emit, worker="w", cancel_grace_us=GRACE_S * SECOND)
        self.runner.executors = Executors(NullExecutor(), NullExecutor(), NullExecutor())
        self.runner.open(SESSION)

    def _emit(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))

    def begin(self, n: int, task: str = "plain", session: bytes = SESSION, *, flags: int = 0, **options: int) -> Run:
        """Start job number `n`, up to the point where its function would be called."""
        given = replace(claim(n, flags=flags), task=task, options=encode_options(Options(**options)))
        self.runner.start(session, [given])
        run = self.runner.runs[given.job_id, given.epoch]
        assert self.runner.prepare(run) is None
        return run

    def after(self, seconds: float) -> None:
        """Advance the clock, and process the timeouts that have become due."""
        self.clock.advance(round(seconds * SECOND))
        self.runner.sweep(self.clock.steady())

    def runs(self, run: Run) -> bool:
        return run.key in self.runner.runs

    def outcome(self) -> tuple[Ended, str]:
        """Return the outcome and error of the run that finished last."""
        _, last = self.runner.ended[-1]  # type: ignore[misc]  # nothing is settled elsewhere here
        assert isinstance(last, Settle)
        return last.ended, last.error


def test_timeout_given_when_enqueuing_a_job_overrides_the_timeout_of_its_task() -> None:
    rig = RunnerRig()
    of_task, shorter, longer = (
        rig.begin(1, "bounded"),
        rig.begin(2, "bounded", timeout_us=10 * SECOND),
        rig.begin(3, "bounded", timeout_us=90 * SECOND),
    )
    plain = rig.begin(4, timeout_us=20 * SECOND)
    endless = rig.begin(5)
    stopped = dict[int, list[bool]]()
    for at in (9, 11, 19, 21, 59, 61, 89, 91):
        rig.after(at - (max(stopped) if stopped else 0))
        stopped[at] = [run.stop is not None for run in (shorter, plain, of_task, longer)]
    assert stopped == {
        9: [False, False, False, False],
        11: [True, False, False, False],
        19: [True, False, False, False],
        21: [True, True, False, False],
        59: [True, True, False, False],
        61: [True, True, True, False],
        89: [True, True, True, False],
        91: [True, True, True, True],
    }
    assert endless.stop is None


def test_job_is_stopped_by_its_timeout_or_its_deadline_whichever_comes_first() -> None:
    rig = RunnerRig()
    first = rig.begin(1, "bounded", deadline_us=30 * SECOND)
    second = rig.begin(2, "bounded")
    third = rig.begin(3, deadline_us=30 * SECOND)
    rig.after(31)
    assert [run.stop.ended if run.stop else None for run in (first, second, third)] == ["deadline", None, "deadline"]
    rig.after(30)
    assert second.stop is not None
    assert second.stop.ended is Ended.TIMEOUT


def test_cancelled_job_gets_the_requested_grace_period() -> None:
    rig = RunnerRig()
    long, short, late = rig.begin(1), rig.begin(2), rig.begin(3, timeout_us=SECOND)
    rig.runner.cancel(long.claim.job_id, "no", 20 * SECOND)
    rig.runner.cancel(short.claim.job_id, "no", 2 * SECOND)
    rig.after(1.5)
    assert [rig.runs(run) for run in (long, short, late)] == [True, True, True]
    rig.after(1)
    assert [rig.runs(run) for run in (long, short, late)] == [True, False, True]
    assert rig.outcome() == (Ended.CANCEL, "no, and did not stop within the grace period")
    rig.after(GRACE_S)
    assert [rig.runs(run) for run in (long, late)] == [True, False], "a timeout has the grace of the setting"
    assert rig.outcome()[0] is Ended.TIMEOUT
    rig.after(20)
    assert (rig.runs(long), rig.runner.abandoned) == (False, 3)


def test_cancelling_a_running_job_twice_keeps_the_first_reason() -> None:
    rig = RunnerRig()
    run, other = rig.begin(1), rig.begin(2)
    rig.runner.cancel(run.claim.job_id, "first", 10 * SECOND)
    rig.after(8)
    rig.runner.cancel(run.claim.job_id, "second", 60 * SECOND)
    assert run.stop == RunStop(Ended.CANCEL, "first")
    rig.runner.lose([run.key])
    assert run.stop.lost
    assert run.stop.ended is Ended.RELEASE
    assert other.stop is None
    rig.runner.cancel(run.claim.job_id, "third", 0)
    assert run.stop.lost
    rig.after(GRACE_S + 1)
    assert (rig.runs(run), rig.runs(other)) == (False, True)


def test_repeated_cancel_does_not_extend_grace_period() -> None:
    rig = RunnerRig()
    run = rig.begin(1)
    for _ in range(5):
        rig.runner.cancel(run.claim.job_id, "no", 10 * SECOND)
        rig.after(3)
    assert not rig.runs(run)


def test_losing_an_old_lease_does_not_stop_jobs_under_the_new_lease() -> None:
    rig = RunnerRig()
    old = rig.begin(1)
    assert rig.runner.fence(SESSION, "it lapsed") is True
    assert rig.runner.fence(SESSION, "it lapsed") is False
    rig.runner.open(NEXT)
    new = rig.begin(2, session=NEXT)
    assert rig.runner.fence(SESSION, "who says so is late") is False
    assert (old.stop is not None and old.stop.lost, new.stop, rig.runner.session) == (True, None, NEXT)


def test_claimed_job_is_released_without_starting_if_the_workers_lease_has_already_expired() -> None:
    rig = RunnerRig()
    rig.runner.start(NEXT, [replace(claim(1), task="plain")])
    assert rig.outcome() == (Ended.RELEASE, "the worker's lease expired before the job could start")
    rig.runner.lease_deadline = rig.clock.steady
    rig.runner.start(SESSION, [replace(claim(2), task="plain")])
    assert (len(rig.runner.ended), rig.runner.runs) == (2, {})


@pytest.mark.parametrize("task", ["plain", "bounded"])
@pytest.mark.parametrize("options", [None, Options(timeout_us=SECOND)])
def test_claimed_job_does_not_start_if_its_cancellation_was_already_requested(
    task: str, options: Options | None
) -> None:
    rig = RunnerRig()
    said = None if options is None else encode_options(options)
    asked, other = (replace(claim(n), task=task, options=said) for n in (1, 2))
    rig.runner.start(SESSION, [replace(asked, cancel="not needed"), other])
    first, second = rig.runner.runs.values()
    outcome = rig.runner.prepare(first)
    assert outcome is not None
    assert (outcome.ended, outcome.error, first.begun) == (Ended.CANCEL, "not needed", False)
    assert (rig.runner.prepare(second), second.begun) == (None, True)


def test_running_jobs_can_be_selected_by_their_flags() -> None:
    rig = RunnerRig()
    marked, other = rig.begin(1, flags=6), rig.begin(2, flags=1)
    assert (rig.runner.with_flags(2), rig.runner.with_flags(0)) == ([marked], [marked, other])


def test_time_that_a_job_waited_in_the_queue_counts_against_its_deadline() -> None:
    rig, fresh = RunnerRig(), claim(1)
    late = replace(fresh, task="bounded", created_at=fresh.claimed_at - 70 * SECOND)
    rig.runner.start(SESSION, [late])
    run = rig.runner.runs[late.job_id, late.epoch]
    assert rig.runner.prepare(run) is None
    rig.after(29)
    before = run.stop
    rig.after(2)
    assert (before, run.stop and run.stop.ended) == (None, Ended.DEADLINE)


def test_backoff_after_crash_depends_on_crash_count_not_attempts() -> None:
    policy = Policy(Retry(9, backoff=[1, 2, 3, 4, 5]), max_crashes=9)
    claims = [replace(claim(1), counters=Counters(attempt=4, crashes=crashes)) for crashes in range(3)]
    waits = [settle(one, Outcome(Ended.CRASH), policy, Random(0)).delay_us for one in claims]
    assert waits == [SECOND, 2 * SECOND, 3 * SECOND]


def test_callback_for_a_lost_lease_runs_even_if_it_is_registered_late() -> None:
    rig = RunnerRig()
    run, other = rig.begin(1), rig.begin(2)
    called: list[str] = []
    run.on_lost(lambda: called.append("first"))
    run.on_lost(lambda: called.append("second"))
    other.on_lost(lambda: called.append("other"))
    rig.runner.lose([(claim(9).job_id, 1), run.key])
    run.on_lost(lambda: called.append("late"))
    assert called == ["first", "second", "late"]


def test_new_lease_does_not_cover_jobs_claimed_under_the_old_one() -> None:
    rig = RunnerRig()
    old = rig.begin(1)
    rig.runner.open(NEXT)
    rig.runner.lease_deadline = lambda: rig.clock.steady() + 9 * SECOND
    assert (old.lease_left_us(), rig.begin(2, session=NEXT).lease_left_us()) == (0, 9 * SECOND)


def test_crash_limit_of_a_job_overrides_the_limit_of_its_task() -> None:
    rig = RunnerRig()
    runs = rig.begin(1, max_crashes=1), rig.begin(2)
    assert [run.settle(Outcome(Ended.CRASH), Random(0)).to == "dead" for run in runs] == [True, False]
