"""Test how the failures of jobs and steps are counted, and how long a retry policy outlasts an outage."""

import itertools
import smtplib
from contextlib import suppress

import httpx
import pytest

from relet import App, Context, Flow, Retry, Snooze
from relet.testing import Harness
from tests.support.units import SECOND
from tests.work.flows.conftest import one_engine

job_or_step = pytest.mark.parametrize("how", ["job", "step"])

DOWN = ConnectionRefusedError()
BUG = ValueError()
LATE = httpx.ReadTimeout("")


def start(app: App, task, how: str = "job"):
    """Enqueue the task, or a flow that has it as its only step."""

    @app.task
    def as_step(flow: Flow) -> None:
        flow.step(task.call())

    return (task if how == "job" else as_step).enqueue()


def seconds_of_runs(app: App, t: Harness, errors, how: str = "job", **options) -> list[int]:
    """Let a task raise these errors, of which the last repeats, until it is dead. Return when it has run."""
    errors = itertools.chain(errors, itertools.repeat(errors[-1]))
    times: list[int] = []

    @app.task(**options)
    def call() -> None:
        times.append(t.clock.now())
        raise next(errors)

    job = start(app, call, how)
    t.run_until_idle(skip_ahead=True)
    assert job.state == "dead"
    return [round((at - times[0]) / SECOND) for at in times]


# ── Outages ──
@one_engine
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({}, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511]),
        ({"give_up_on": KeyError}, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511]),
        ({"max": 2}, [0, 511]),
        ({"max": 3}, [0, 1, 511]),
        ({"max": 5}, [0, 1, 7, 63, 511]),
        ({"outage": 0}, [0, 1, 511]),
        ({"max": 3, "first": "10s"}, [0, 10, 520]),
        ({"max": 3, "first": "1h", "cap": "1d"}, [0, 3600, 10800]),
        ({"max": 3, "cap": "20s"}, [0, 1, 21]),
        ({"max": 3, "backoff": "fixed"}, [0, 1, 2]),
    ],
    ids=str,
)
def test_stated_number_of_attempts_spans_as_much_of_an_outage_as_the_default(app: App, t: Harness, policy, expected):
    assert seconds_of_runs(app, t, [DOWN], retry=Retry(jitter=False, **policy)) == expected


@one_engine
def test_waits_do_not_stretch_for_other_errors(app: App, t: Harness):
    assert seconds_of_runs(app, t, [BUG], retry=Retry(4, jitter=False)) == [0, 1, 3, 7]


@one_engine
def test_max_attempts_caps_the_outages_of_a_policy_without_a_number(app: App, t: Harness):
    assert len(seconds_of_runs(app, t, [DOWN], retry=Retry(give_up_on=KeyError), max_attempts=4)) == 4


@job_or_step
@pytest.mark.parametrize(
    ("errors", "options", "runs"),
    [
        ([DOWN] * 9 + [BUG], {}, 12),
        ([BUG, BUG, DOWN], {}, 12),
        ([DOWN, DOWN, BUG], {"max_attempts": 3}, 3),
    ],
    ids=["outage first", "outage last", "stated number"],
)
def test_outages_leave_the_ordinary_attempts_unused_by_default(app: App, t: Harness, how, errors, options, runs):
    assert len(seconds_of_runs(app, t, errors, how, **options)) == runs


def late_smtp_answer() -> Exception:
    error = smtplib.SMTPServerDisconnected()
    error.__context__ = TimeoutError()
    return error


@one_engine
@pytest.mark.parametrize(
    ("error", "policy", "runs"),
    [
        (LATE, {}, 3),
        (late_smtp_answer(), {}, 3),
        (httpx.ConnectTimeout(""), {}, 10),
        (ConnectionResetError(), {}, 10),
        (LATE, {"outage": 10}, 10),
    ],
    ids=repr,
)
def test_timeout_after_sending_gets_three_attempts_over_the_same_span(app: App, t: Harness, error, policy, runs):
    seconds = seconds_of_runs(app, t, [error], retry=Retry(jitter=False, **policy))
    assert (len(seconds), seconds[-1]) == (runs, 511)


# ── Progress ──
def declare_import(app: App, pages: int, error: Exception = BUG, **options):
    """Declare an import that fails after each page, and return it with the list of its attempts' numbers."""
    attempts: list[int] = []

    @app.task(**options)
    def import_pages(ctx: Context) -> None:
        attempts.append(ctx.attempt)
        page = ctx.last_checkpoint(int, default=0)
        ctx.checkpoint(min(page + 1, pages))
        raise error.with_traceback(None)  # It would otherwise grow with each attempt.

    return import_pages, attempts


@job_or_step
@pytest.mark.parametrize(
    ("error", "options", "runs"),
    [(BUG, {}, 14), (DOWN, {}, 21), (BUG, {"max_attempts": 2}, 13), (BUG, {"max_attempts": 1}, 1)],
    ids=["default", "outage", "stated number", "one attempt"],
)
def test_new_checkpoint_starts_the_count_again(app: App, t: Harness, how, error, options, runs):
    task, attempts = declare_import(app, 12, error, **options)
    job = start(app, task, how)
    t.run_until_idle(skip_ahead=True)
    assert (job.state, attempts) == ("dead", list(range(1, runs + 1)))


@one_engine
def test_progress_gives_at_most_once_no_further_attempts(app: App, t: Harness):
    task, attempts = declare_import(app, 12, at_most_once=True, max_attempts=2)
    task.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert attempts == [1, 2]


@pytest.mark.slow
@one_engine
def test_job_that_always_advances_and_fails_still_dies(app: App, t: Harness):
    task, attempts = declare_import(app, 10**9)
    job = task.enqueue()
    t.play("1h")
    assert (job.state, len(attempts)) == ("dead", 1002)


@job_or_step
def test_retried_dead_letter_gets_its_usual_attempts(app: App, t: Harness, how: str):
    task, attempts = declare_import(app, 5)
    job = start(app, task, how)
    t.run_until_idle(skip_ahead=True)
    attempts.clear()
    app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)
    assert attempts == [1, 2, 3]


@pytest.mark.parametrize(("rolled_back", "runs"), [("", 7), ("inner", 3), ("outer", 3)])
def test_only_a_committed_checkpoint_is_progress(app: App, t: Harness, rolled_back: str, runs: int):
    @app.task
    def import_pages(ctx: Context) -> None:
        ctx.last_checkpoint(int)
        with app.transaction():
            with suppress(KeyError), app.transaction():
                ctx.checkpoint(min(ctx.attempt, 5))
                if rolled_back == "inner":
                    raise KeyError
            if rolled_back == "outer":
                raise BUG
        raise BUG

    job = import_pages.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert len(job.attempts) == runs


@one_engine
def test_checkpoint_that_is_never_read_is_no_progress(app: App, t: Harness):
    @app.task
    def starts_over(ctx: Context) -> None:
        ctx.checkpoint(ctx.attempt)
        raise BUG

    job = starts_over.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert len(job.attempts) == 3


@one_engine
def test_progress_of_a_run_that_did_not_fail_counts_too(app: App, t: Harness):
    @app.task
    def import_pages(ctx: Context) -> None:
        ctx.last_checkpoint(int)
        if ctx.epoch == 3:
            ctx.checkpoint(1)
            raise Snooze(0, "continues on another worker")
        raise BUG

    job = import_pages.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert [run.outcome for run in job.attempts] == ["failure"] * 2 + ["snooze"] + ["failure"] * 3


@one_engine
def test_is_final_and_why_take_progress_into_account(app: App, t: Harness):
    answers: list[bool] = []

    @app.task(retry=Retry(2, first="1m", backoff="fixed"))
    def import_pages(ctx: Context) -> None:
        ctx.checkpoint(min(ctx.last_checkpoint(int, default=0) + 1, 3))
        answers.append(ctx.is_final(BUG))
        raise BUG

    job = import_pages.enqueue()
    t.play("150s")
    assert "attempt 4 of 4" in app.why(job.id)[0]
    t.play("1m")
    assert answers == [False, False, False, True]


# ── One attempt ──
@pytest.mark.parametrize(
    ("declared", "called", "runs"),
    [
        ({"max_attempts": 1}, {}, 1),
        ({"retry": 1}, {}, 1),
        ({"retry": Retry(1)}, {}, 1),
        ({}, {"max_attempts": 1}, 1),
        ({"max_attempts": 1}, {"max_attempts": 2}, 2),
        ({"retry": Retry(1, outage=10)}, {}, 2),
    ],
    ids=str,
)
def test_interrupted_job_with_one_attempt_runs_again_only_on_request(app: App, t: Harness, declared, called, runs):
    payments: list[int] = []

    @app.task(**declared)
    def pay() -> None:
        payments.append(1)

    job = pay.options(**called).enqueue()
    t.crash(pay, at="before_commit")
    t.run_until_idle()
    assert len(payments) == runs
    if runs == 1:
        assert [dead.reason for dead in app.dead.list()] == ["interrupted"]
        app.dead.retry(job.id)
        t.run_until_idle()
    assert (job.state, len(payments)) == ("succeeded", 2)


@one_engine
def test_flow_step_and_undo_with_one_attempt_continue_after_a_crash(app: App, t: Harness):
    calls: list[str] = []

    @app.task(max_attempts=1)
    def charge() -> str:
        calls.append("charge")
        return "receipt"

    @app.task(max_attempts=1)
    def refund(receipt: str) -> None:
        calls.append("refund")

    @app.task(max_attempts=1)
    def order(flow: Flow) -> None:
        flow.step(charge.call(), undo=refund)
        flow.sleep("1h")

    job = order.enqueue()
    t.crash(order, at="charge")
    t.run_until_idle()
    job.cancel()
    t.run_until_idle()
    assert calls == ["charge", "charge", "refund"]


@one_engine
@pytest.mark.parametrize(("declared", "called"), [({"max_attempts": 1}, {}), ({}, {"max_attempts": 1})], ids=str)
def test_undo_does_not_repeat_a_child_job_with_one_attempt(app: App, t: Harness, declared, called):
    calls: list[str] = []

    @app.task(**declared)
    def charge() -> str:
        calls.append("charge")
        raise LATE

    @app.task
    def refund(receipt: str) -> None: ...

    @app.task
    def order(flow: Flow) -> None:
        flow.run(charge.options(**called).call(), undo=refund)

    order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert calls == ["charge"]
    assert any("Undo it by hand" in dead.error for dead in app.dead.list())


@one_engine
@pytest.mark.parametrize("failure", ["error", "timeout"])
def test_chunk_with_one_attempt_is_never_split(app: App, t: Harness, failure: str):
    calls: list[list[int]] = []

    @app.chunk_task(size=4, max_attempts=1, timeout="1m")
    def send(numbers: list[int]) -> None:
        calls.append(numbers)
        if failure == "error":
            raise BUG
        t.advance("2m")

    jobs = [send.enqueue(number) for number in range(4)]
    t.run_until_idle(skip_ahead=True)
    assert (calls, {job.state for job in jobs}) == ([[0, 1, 2, 3]], {"dead"})


@one_engine
def test_item_with_one_attempt_is_left_out_when_its_chunk_is_split(app: App, t: Harness):
    calls: list[list[int]] = []

    @app.chunk_task(size=3)
    def send(numbers: list[int]) -> None:
        calls.append(numbers)
        if len(calls) == 1:
            raise BUG

    once = send.options(max_attempts=1).enqueue(0)
    app.enqueue_many([send.call(1), send.call(2)])
    t.run_until_idle(skip_ahead=True)
    assert (calls, once.state) == ([[0, 1, 2], [1], [2]], "dead")
