"""After any rerun, a page that follows a job shows each part of its text once."""

import asyncio
import random
import threading
from contextlib import suppress

import pytest

from relet import AsyncFlow, Context, Flow, Reject, Snooze, current
from relet.errors import StepFailed
from tests.support.streams import final_page, parts_of, read_until
from tests.support.waiting import WAIT_SECONDS
from tests.work.flows.conftest import one_engine


def say(text, errors=()):
    """Stream a text, and then raise the next of these errors, if there is one."""
    for piece in text:
        current().stream(piece)
    if errors:
        raise errors.pop(0)
    return text


def stream_rows(app, job):
    with app._shared_store.use() as store, store._db.read() as tx:
        return [row for row in tx.all("backup_log_line", job_id=job.id.bytes) if row[2] < 0]


@pytest.mark.parametrize("second", ["new", ""])
@pytest.mark.parametrize("error", [OSError(), Snooze(1), Reject()], ids=["retry", "snooze", "dead"])
def test_rerun_replaces_the_text_even_if_it_writes_none(app, t, error, second):
    errors = [error]

    @app.task
    def answer() -> str:
        return say("old" if errors else second, errors)

    job = answer.enqueue()
    t.run_until_idle()
    earlier = read_until(job.stream(), "old")
    if job.state == "dead":
        job.retry()
    t.run_until_idle(skip_ahead=True)
    assert final_page(job, earlier) == t.streamed(job) == second


def test_run_that_has_lost_its_job_adds_no_text(app, t):
    @app.task
    def answer(ctx: Context) -> None:
        say(f"run {ctx.epoch}")

    job = answer.enqueue()
    t.zombie(answer)
    t.run_until_idle()
    assert (final_page(job), len(stream_rows(app, job))) == ("run 2", 1)


def test_failed_try_loses_its_text_and_finished_steps_keep_theirs(app, t):
    errors = [OSError()]

    @app.task
    def answer(flow: Flow) -> None:
        flow.step(lambda: flow.stream("I will look. "), name="first")
        with suppress(StepFailed):
            flow.step(lambda: say("Nonsense", [Reject()]), name="optional")
        flow.step(lambda: say("It is late.", errors), name="second", key=7)

    job = answer.enqueue()
    t.run_until_idle()
    assert t.streamed(job) == "I will look. "
    t.run_until_idle(skip_ahead=True)
    assert final_page(job) == "I will look. It is late."
    assert list(parts_of(job.stream())) == ["first", "optional", "second[7]"]


@pytest.mark.slow
def test_text_is_complete_wherever_a_flow_crashes(app, t):
    def book():
        say("b")
        with current().transaction():
            say("c")

    @app.task
    def answer(flow: Flow) -> None:
        flow.step(lambda: say("a"), name="plain")
        flow.step(book)
        flow.sleep("1h")
        flow.step(lambda: say("d"), name="last")

    pages = []
    t.crash_everywhere(answer, check=lambda job: pages.append((job.state, final_page(job))))
    assert {page for state, page in pages if state == "succeeded"} == {"abcd"}


@pytest.mark.parametrize("ending", ["crashed", "cancelled"])
def test_interrupted_step_loses_its_text(app, t, ending):
    @app.task
    async def answer(flow: AsyncFlow) -> None:
        has_written, may_end = asyncio.Event(), asyncio.Event()

        async def slow():
            say("slow " if flow.epoch == 1 else "")
            has_written.set()
            await may_end.wait()

        async def quick():
            await has_written.wait()
            say("quick")

        branch = asyncio.ensure_future(flow.step(slow))
        await flow.step(quick)
        if ending == "cancelled":
            branch.cancel()
        may_end.set()
        await asyncio.wait([branch])

    job = answer.enqueue()
    if ending == "crashed":
        t.crash(answer, at="slow")
        assert t.streamed(job) == "slow quick"
    t.run_until_idle()
    assert final_page(job) == "quick"


@one_engine
def test_step_that_has_timed_out_adds_nothing(app, t):
    resumed, has_written = threading.Event(), threading.Event()

    @app.task(timeout="20ms", retry=1)
    def slow() -> None:
        try:
            say("early")
            resumed.wait(WAIT_SECONDS)
        finally:
            say("late")
            has_written.set()

    def fallback():
        resumed.set()
        assert has_written.wait(WAIT_SECONDS)
        say("fallback")

    @app.task
    def answer(flow: Flow) -> None:
        with suppress(StepFailed):
            flow.step(slow.call())
        flow.step(fallback)

    job = answer.enqueue()
    t.run_until_idle()
    assert final_page(job) == "fallback"


@pytest.mark.parametrize("retry", ["dead from a step", "waiting from a step"])
def test_retry_of_a_flow_withdraws_the_steps_that_run_again(app, t, retry):
    texts = {"a": "A1", "b": "", "c": "C1", "d": "D1"}

    @app.task
    def speak(name: str) -> str:
        return say(texts[name])

    @app.task
    def answer(flow: Flow) -> None:
        for name in texts:
            flow.step(speak.call(name), name=name)
        if "d" in texts:
            flow.sleep("1h" if retry.startswith("waiting") else 0)
            raise Reject

    job = answer.enqueue()
    t.run_until_idle()
    earlier = read_until(job.stream(), "A1C1D1")
    texts = {"a": "A2", "b": "B2", "c": "C2"}
    app.dead.retry_from(job.id, "b")
    assert t.streamed(job) == "A1"
    t.run_until_idle()
    assert final_page(job, earlier) == "A1B2C2"


def test_retry_from_a_step_withdraws_the_text_of_that_step(app, t):
    errors = [Reject()]

    @app.task
    def answer(flow: Flow) -> None:
        flow.step(lambda: say("Hello. "), name="greet")
        flow.step(lambda: say("Wrong." if errors else ""), name="reply")
        if errors:
            raise errors.pop()

    job = answer.enqueue()
    t.run_until_idle()
    earlier = read_until(job.stream(), "Hello. Wrong.")
    app.dead.retry_from(job.id, "reply")
    assert t.streamed(job) == "Hello. "
    t.run_until_idle()
    assert final_page(job, earlier) == "Hello. "


def test_retry_from_a_step_keeps_the_text_of_earlier_rounds(app, t):
    errors = [Reject()]

    @app.task
    def chat(flow: Flow, n: int) -> None:
        flow.step(lambda: say(f"{n}{'old' if errors else 'new'} "), name="reply")
        if n == 1:
            flow.again(2)
        if errors:
            raise errors.pop()

    job = chat.enqueue(1)
    t.run_until_idle()
    earlier = read_until(job.stream(), "1old 2old ")
    app.dead.retry_from(job.id, "reply")
    assert t.streamed(job) == "1old "
    t.run_until_idle()
    assert final_page(job, earlier) == "1old 2new "


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("in_step", [False, True])
def test_text_before_a_checkpoint_stays_wherever_runs_fail(app, t, seed, in_step):
    rng = random.Random(seed)

    def may_fail():
        if rng.random() < 0.2:
            raise Snooze(1)

    @app.task
    def count(ctx: Context) -> None:
        ctx.stream("Numbers: ")
        for n in range(ctx.last_checkpoint(int, default=0), 9):
            ctx.stream(str(n) if n % 3 else "")
            may_fail()
            with app.transaction():
                ctx.checkpoint(n + 1)
                may_fail()
            may_fail()

    @app.task
    def counting(flow: Flow) -> None:
        flow.step(count.call())

    job = (counting if in_step else count).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.info().claims > 1
    assert final_page(job) == "Numbers: 124578"


def test_checkpoint_does_not_overtake_its_text_and_new_arguments_start_over(app, t):
    @app.task
    def spell(ctx: Context, word: str) -> None:
        for n in range(ctx.last_checkpoint(int, default=0), len(word)):
            ctx.stream(word[n])
            ctx.checkpoint(n + 1)
        if word == "wrong":
            raise Reject

    job = spell.enqueue("wrong")
    t.crash(spell, at="before_commit")
    t.run_until_idle()
    assert final_page(job) == "wrong"
    earlier = list(job.stream())
    job.retry(patch={"word": "ok"})
    t.run_until_idle()
    assert final_page(job, earlier) == "ok"


@one_engine
def test_checkpoint_that_returns_to_an_earlier_value_loses_no_text(app, t):
    @app.task
    def alternate(ctx: Context) -> None:
        ctx.last_checkpoint(str)
        for n, phase in enumerate(["think", "act", "think", "think", "act"]):
            ctx.checkpoint(phase)
            ctx.stream(str(n))

    job = alternate.enqueue()
    t.run_until_idle()
    assert final_page(job) == "01234"


def test_rounds_keep_their_text_until_it_is_old(app, t):
    @app.task
    def chat(flow: Flow, n: int) -> None:
        flow.step(lambda: say(str(n)), name="reply")
        flow.sleep("400d" if n == 3 else "1s")
        if n < 4:
            flow.again(n + 1)

    job = chat.enqueue(1)
    t.play("10s")
    assert t.streamed(job) == "123"
    t.run_until_idle(skip_ahead=True)
    assert parts_of(job.stream()) == {"3/reply": "3", "4/reply": "4"}


@one_engine
def test_text_between_steps_is_refused(app, t):
    @app.task
    def answer(flow: Flow) -> None:
        flow.stream("replayed")

    job = answer.enqueue()
    t.run_until_idle()
    assert "only inside a step" in job.info().error


def test_job_without_text_stores_no_row_however_often_it_runs(app, t):
    errors = [OSError(), Reject()]

    def work():
        current().checkpoint(current().last_checkpoint(int, default=0) + 1)
        say("", errors)

    @app.task
    def quiet(flow: Flow) -> None:
        flow.step(work)

    job = quiet.enqueue()
    t.run_until_idle(skip_ahead=True)
    app.dead.retry_from(job.id, "work")
    t.crash(quiet, at="work")
    t.run_until_idle()
    assert (job.state, stream_rows(app, job)) == ("succeeded", [])
