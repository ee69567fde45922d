"""Test `flow.step` and `flow.sleep`."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from relet import App, AsyncFlow, Context, Flow, Retry, Snooze, current
from relet.errors import DefinitionError, StepFailed, UsageError
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.stored_values import MAILBOX_PREFIX
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import row, steps


def pair(n: int) -> tuple[int, int]:
    return n, n


@pytest.mark.slow
def test_completed_step_returns_its_saved_result_without_running_again_when_the_flow_resumes(app: App, t: Harness):
    done: list[int] = []

    @app.task
    def count(n: int) -> tuple[int, int]:
        done.append(n)
        return n, n

    @app.task
    def slow(flow: Flow) -> bool:
        began, first = flow.now(), flow.step(count.call(1))
        flow.sleep("3d")
        flow.under("later").step(count.call(2))
        return first == (1, 1) and flow.now(key="end") - began == timedelta(days=3) and began == flow.enqueued_at

    job = slow.enqueue()
    t.play("2d")
    app.jobs.snooze(job.id)  # Waking the flow early does not shorten its sleep.
    t.play("23h")
    assert (row(app, job).state, done) == ("scheduled", [1])
    t.play("1h")
    assert (job.result(0), done) == (True, [1, 2])
    assert list(steps(app, job)) == ["now", "count", "sleep", "count[later]", "now[end]"]


@pytest.mark.slow
def test_each_flow_step_has_its_own_attempt_count_and_idempotency_key(app: App, t: Harness):
    seen: list[tuple[int, str]] = []

    @app.task
    def flaky(ctx: Context) -> None:
        seen.append((ctx.attempt, ctx.idempotency_key))
        if len(seen) == 1:
            raise Snooze("1m")
        if ctx.attempt < 3:
            raise ValueError

    @app.task(retry=1)
    def twice(flow: Flow) -> None:
        for n in range(2):
            flow.step(flaky.call(), key=n)

    job = twice.enqueue()
    t.run_until_idle(skip_ahead=True)
    job.result(0)
    assert [attempt for attempt, _ in seen] == [1, 1, 2, 3, 1, 2, 3]
    assert [len({key for _, key in part}) for part in (seen[:4], seen[4:], seen)] == [1, 1, 2]


@pytest.mark.slow
def test_retrying_a_flow_reruns_only_the_step_with_the_uncaught_error(app: App, t: Harness):
    broken, tried = [True], list[str]()

    @app.task(retry=2)
    def call(who: str) -> str:
        tried.append(who)
        if broken:
            raise KeyError(who)
        return who

    @app.task
    def careful(flow: Flow) -> str:
        try:
            return flow.step(call.call("a"), key="a")
        except StepFailed as error:
            return f"{error.kind} {error.tries} {flow.step(call.call('b'), key='b', retry=1)}"

    job = careful.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert "Step call[b] failed after 1 try: KeyError" in app.dead.get(job.id).error
    assert "raise KeyError(who)" in app.dead.get(job.id).stack
    broken.clear()
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.result(0), tried) == ("KeyError 2 b", ["a", "a", "b", "b"])


@pytest.mark.slow
def test_flow_survives_a_worker_crash_in_every_step(app: App, t: Harness):
    @app.task
    def long(flow: Flow) -> None:
        for n in range(8):
            flow.step(partial(pair, n), key=n)

    job = long.enqueue()
    for n in range(8):
        t.crash(long, at=f"pair[{n}]")
        assert row(app, job).suspicions == 1
    t.run_until_idle()
    job.result(0)


@pytest.mark.slow
def test_worker_that_lost_its_lease_does_not_start_a_flow_step(app: App, t: Harness):
    done: list[int] = []

    @app.task
    def once(flow: Flow) -> None:
        flow.step(lambda: done.append(1), name="do")

    once.enqueue()
    t.zombie(once)
    assert done == [1]


def test_step_saves_no_result_and_commits_no_writes_after_its_worker_lost_the_lease(app: App, t: Harness, bed: Bed):
    @app.task
    def book(ctx: Context) -> int:
        if ctx.epoch == 1:
            bed.open().reclaim(row(app, job).session_id or b"", "frozen")
        with ctx.transaction() as db:
            db.execute(f"insert into sale values ({ctx.epoch})")
        return ctx.epoch

    @app.task
    def sell(flow: Flow) -> int:
        return flow.step(book.call())

    job = sell.enqueue()
    t.run_until_idle()
    assert (job.result(0), bed.rows("select n from sale")) == (2, [(2,)])


@one_engine
def test_flow_cannot_skip_a_sleep_by_catching_base_exception(app: App, t: Harness):
    done: list[str] = []

    @app.task
    def plain(flow: Flow) -> None:
        with suppress(BaseException):
            try:
                flow.sleep("1h")
            finally:
                flow.step(lambda: done.append("plain"), name="release")

    @app.task
    async def awaited(flow: AsyncFlow) -> None:
        with suppress(BaseException):
            try:
                await flow.sleep("1h")
            finally:
                await flow.step(lambda: done.append("async"), name="release")

    jobs = plain.enqueue(), awaited.enqueue()
    t.run_until_idle()
    assert (done, {row(app, job).state for job in jobs}) == ([], {"scheduled"})
    t.play("1h")
    assert sorted(done) == ["async", "plain"]


@one_engine
def test_sleeping_in_one_parallel_branch_of_a_flow_does_not_block_the_other_branches(app: App, t: Harness):
    done: list[str] = []

    async def note(what: str) -> None:
        await asyncio.gather(asyncio.sleep(0), asyncio.sleep(0))
        done.append(what)

    async def later(flow: AsyncFlow, wait: str) -> None:
        await flow.sleep(wait)
        await asyncio.sleep(0.001)
        await flow.step(lambda: note(wait), name="note")

    @app.task
    async def tree(flow: AsyncFlow) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(later(flow.under("a"), "3h"))
            await asyncio.gather(asyncio.gather(later(flow.under("b"), "1h")), later(flow.under("c"), "2h"))
            await flow.step(partial(note, "both"))

    job = tree.enqueue()
    for expected in (["1h"], ["1h", "2h", "both"], ["1h", "2h", "both", "3h"]):
        t.play("1h")
        assert done == expected
    assert (row(app, job).state, row(app, job).epoch) == ("succeeded", 4)


@one_engine
def test_logs_and_costs_between_steps_are_stored_once_despite_replay(app: App, t: Harness, bed: Bed):
    @app.task
    def talks(flow: Flow) -> None:
        assert current() is flow
        for n in range(3):
            flow.log(f"before {n}")
            flow.cost("1")
            flow.sleep("1h", key=n)
        flow.step(lambda: current().log("inside"), name="say")
        flow.log("end")

    talks.enqueue()
    t.run_until_idle(skip_ahead=True)
    lines = [line for (line,) in bed.rows("select message from relet.log_line order by epoch, n")]
    assert lines == ["before 0", "before 1", "before 2", "inside", "end"]
    assert bed.rows("select count(*) from relet.usage") == [(3,)]


@one_engine
@pytest.mark.parametrize("step", ["blocks", "awaits"])
@pytest.mark.parametrize("kind", ["plain", "awaited"])
def test_step_timeout_is_enforced(app: App, t: Harness, kind: str, step: str):
    over = threading.Event()

    @app.task(name="blocks", timeout="10ms", retry=Retry(1))
    def blocks() -> None:
        over.wait()

    @app.task(name="awaits", timeout="10ms", retry=Retry(1))
    async def awaits() -> None:
        await asyncio.Event().wait()

    @app.task(name="plain")
    def plain(flow: Flow) -> None:
        flow.step(app.tasks[step].call())

    @app.task(name="awaited")
    async def awaited(flow: AsyncFlow) -> None:
        await flow.step(app.tasks[step].call())

    job = app.tasks[kind].enqueue()
    t.run_until_idle()
    over.set()
    assert (row(app, job).state, steps(app, job)[step].error_kind, steps(app, job)[step].doubt) == (
        "dead",
        "TimeoutError",
        1,
    )


@pytest.mark.slow
@one_engine
def test_flow_api_misuse_fails_with_helpful_message(app: App, t: Harness):
    queued, plain = app.task(name="q", queue="mail")(pair), app.task(name="p")(pair)

    def in_thread(flow: Flow) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(flow.now).result()

    mistakes: dict[str, Callable[[Any], object]] = {
        "a second time": lambda flow: [flow.step(plain.call(n)) for n in (1, 2)],
        "has the option queue": lambda flow: flow.step(queued.call(1)),
        "has the option delay": lambda flow: flow.step(plain.options(delay="1m").call(1)),
        "it is a flow": lambda flow: flow.step(wrong.call("")),
        "name='…'": lambda flow: flow.step(lambda: 1),
        "would run the task first": lambda flow: flow.step(plain(1)),
        "both the step and its undo must be tasks": lambda flow: flow.step(partial(pair, 1), undo=plain),
        "NUL": lambda flow: flow.now(key="a\0"),
        "1,000 bytes": lambda flow: flow.wait_for("é" * 501),
        "be the same in every run": lambda flow: flow.now(key=object()),
        "a mapping from keys to calls": lambda flow: flow.run_all([plain.call(1)]),
        "no transaction of its own": lambda flow: flow.transaction().__enter__(),
        "was called inside a step": lambda flow: flow.step(flow.now, retry=1),
        "not serialisable": lambda flow: flow.step(object),
        "None is not a duration": lambda flow: flow.sleep(None),
        "timeout='7d'": lambda flow: flow.wait_for("go", "7d"),
        "a number of tries": lambda flow: flow.step(plain.call(1), retry="3"),
        "depends on this flow": lambda flow: flow.run(plain.options(after=[flow.job_id]).call(1)),
        "another thread": in_thread,
    }

    @app.task(retry=1)
    def wrong(flow: Flow, mistake: str) -> None:
        with suppress(UsageError):
            mistakes[mistake](flow)

    for mistake in mistakes:
        job = wrong.enqueue(mistake)
        t.run_until_idle()
        assert mistake in (row(app, job).error or "")
    with pytest.raises(UsageError, match="is a flow"):
        wrong("NUL")


def test_async_flow_must_use_the_asyncflow_type_and_a_sync_flow_must_not(app: App):
    async def awaited(flow: Flow) -> None: ...

    def plain(flow: AsyncFlow) -> None: ...

    for fn, right in ((awaited, "as AsyncFlow"), (plain, "as Flow")):
        with pytest.raises(DefinitionError, match=right):
            app.task(fn)
    assert not app.tasks


@pytest.mark.slow
def test_flow_that_wakes_from_sleep_runs_before_jobs_that_were_enqueued_while_it_slept(app: App, t: Harness):
    order: list[str] = []

    @app.task
    def other() -> None:
        order.append("other")

    @app.task(unique="one", on_conflict="replace", rerun=False)
    def sleeps(flow: Flow, word: str) -> None:
        flow.sleep("1m")
        order.append(word)

    job = sleeps.enqueue("first")
    t.run_until_idle()
    assert sleeps.enqueue("second").id == job.id
    other.enqueue()
    t.advance("1m")
    t.run_until_idle()
    assert order == ["first", "other"]


@one_engine
def test_flow_logs_a_message_when_stuck_awaiting_a_plain_asyncio_event(
    app: App, t: Harness, bed: Bed, monkeypatch: pytest.MonkeyPatch
):
    @app.task
    async def asks(flow: AsyncFlow) -> None:
        answer = asyncio.create_task(flow.wait_for("answer"))
        await asyncio.sleep(0.02)
        await flow.now()
        await answer

    @app.task
    async def stuck(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.wait_for("answer"), asyncio.Event().wait())

    job = asks.enqueue()
    t.run_until_idle()
    assert set(steps(app, job)) == {"answer", "now"}
    monkeypatch.setattr("relet.work.flows.branches.POLL_S", 0.001)
    stuck.enqueue()
    t.run_until_idle()
    assert "awaits something other than a flow method (" in bed.rows("select message from relet.log_line")[0][0]


def test_context_inside_a_step_reports_the_step_name_as_the_task_name(app: App, t: Harness):
    def pack(text: str) -> str:
        return text or current().task

    @app.task
    def parcels(flow: Flow) -> None:
        for name, text in (("first", ""), ("second", ""), ("third", "\0")):
            flow.step(partial(pack, text), name=name, retry=1)

    job = parcels.enqueue()
    t.run_until_idle()
    found = steps(app, job)
    assert (found["first"].value, found["second"].value) == ('"first"', '"second"')
    assert "the result of task 'third'" in found["third"].error


@pytest.mark.slow
def test_retrying_a_flow_gives_its_failed_step_a_full_set_of_new_attempts(app: App, t: Harness):
    tried = list[int]()

    @app.task(retry=3)
    def call() -> None:
        tried.append(1)
        raise KeyError

    @app.task
    def calls(flow: Flow) -> None:
        flow.step(call.call())

    job = calls.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert len(tried) == 3
    app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)
    assert (job.state, len(tried)) == ("dead", 6)


def test_max_attempts_set_on_one_flow_step_does_not_affect_other_steps(app: App, t: Harness):
    tries: list[str] = []

    @app.task(retry=3)
    def fail(name: str) -> None:
        tries.append(name)
        raise ValueError(name)

    @app.task
    def order(flow: Flow) -> None:
        for name, task in (("limited", fail.options(max_attempts=1)), ("plain", fail)):
            with suppress(StepFailed):
                flow.step(task.call(name), key=name)

    order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert tries == ["limited", "plain", "plain", "plain"]


@one_engine
def test_timeout_set_on_a_flow_step_overrides_the_default_timeout_of_its_task(app: App, t: Harness):
    @app.task(retry=1, timeout="1h")
    async def hang() -> None:
        await asyncio.Event().wait()

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await flow.step(hang.options(timeout="1ms").call())

    job = order.enqueue()
    t.run_until_idle()
    assert "timeout" in app.dead.get(job.id).error.lower()


@one_engine
def test_timeout_error_raised_by_a_step_keeps_its_own_message(app: App, t: Harness):
    @app.task(retry=1, timeout="1h")
    async def pay() -> None:
        raise TimeoutError("the bank is slow")

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await flow.step(pay.call())

    job = order.enqueue()
    t.run_until_idle()
    assert "the bank is slow" in app.dead.get(job.id).error


@one_engine
def test_task_hook_also_runs_when_the_task_is_a_flow_step(app: App, t: Harness):
    calls: list[str] = []

    @app.task
    async def pay() -> None:
        calls.append("pay")

    @app.task(executor="thread")
    def ship() -> None:
        calls.append("ship")

    @app.around_run(pay)
    def audit(ctx: Context) -> Iterator[None]:
        calls.append("before")
        yield
        calls.append("after")

    @app.task
    async def order(flow: AsyncFlow) -> None:
        await flow.step(pay.call())
        await flow.step(ship.call())

    order.enqueue()
    t.run_until_idle()
    assert calls == ["before", "pay", "after", "ship"]


INVALID_CALLS: dict[str, tuple[Callable[[Any, Any, Any], object], str]] = {
    "child is not a call": (lambda flow, own, foreign: flow.run(7), "Expected a call"),
    "step of another app": (lambda flow, own, foreign: flow.step(foreign.call(1)), "another app"),
    "child of another app": (lambda flow, own, foreign: flow.run(foreign.call(1)), "another app"),
    "undo of another app": (lambda flow, own, foreign: flow.step(own.call(1), undo=foreign), "tasks of this app"),
    "undo is not a task": (lambda flow, own, foreign: flow.step(own.call(1), undo=pair), "tasks of this app"),
    "no events": (lambda flow, own, foreign: flow.first({}), "takes a mapping"),
    "list of events": (lambda flow, own, foreign: flow.first(["paid"]), "takes a mapping"),
    "reserved event name": (lambda flow, own, foreign: flow.wait_for(MAILBOX_PREFIX + "a"), "reserved prefix"),
}


@one_engine
@pytest.mark.parametrize("case", INVALID_CALLS)
def test_invalid_call_fails_the_flow_before_any_work_is_done(app: App, t: Harness, case: str):
    call, message = INVALID_CALLS[case]
    paid: list[int] = []

    def pay(cents: int) -> int:
        paid.append(cents)
        return cents

    own = app.task(pay)
    foreign = App("sqlite:///:memory:").task(pay)

    @app.task(retry=1)
    def order(flow: Flow) -> None:
        call(flow, own, foreign)

    job = order.enqueue()
    t.run_until_idle()
    assert message in app.dead.get(job.id).error
    assert paid == []
