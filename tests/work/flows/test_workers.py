"""Test flows on real workers: in threads, on the event loop and in child processes."""

import asyncio
import contextvars
import os
import sys
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from relet import App, AsyncFlow, Call, Flow
from relet.errors import StepFailed
from tests.support import warm
from tests.support.sqlite import put_database
from tests.support.waiting import until
from tests.work.flows import worker_app
from tests.work.flows.queries import row, steps, undo_job

BOUNDARIES, OF_ITS_UNDO = 14, 4
KILLS = range(1, BOUNDARIES + OF_ITS_UNDO + 2) if os.environ.get("RELET_TEST_EVERY_KILL") else (4, BOUNDARIES + 2)
"""The points at which a real worker is killed.

Each takes about a second, so only two are tested by default. The harness tests cover every point in each run of the
suite. In the full range, the last point is past the end of the flow.
"""

on_sqlite = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


@pytest.fixture(params=["sqlite", "postgres"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "postgres":
        return request.getfixturevalue("kept_pg_url")
    put_database(tmp_path / "jobs.db")
    return f"sqlite:///{tmp_path}/jobs.db"


@pytest.fixture
def app(url: str) -> Iterator[App]:
    with App(url) as made:
        yield made


@pytest.fixture
def shop(url: str) -> Iterator[App]:
    with worker_app.app._override_store(url, worker_app.app.clock):
        with worker_app.app.transaction() as db:
            db.execute("create table sale (n integer)")
        yield worker_app.app


def sales(app: App) -> tuple[int, int]:
    with app.transaction() as db:
        return tuple(db.execute("select sum(n), count(*) from sale").fetchall()[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    "kinds", [("thread", "loop"), pytest.param(("process", "loop in a process"), marks=pytest.mark.slow)]
)
def test_flows_can_finish_or_be_undone_with_every_executor(shop: App, kinds: tuple[str, ...]):
    with shop.worker():
        jobs = {worker_app.FLOWS[kind].enqueue(): go for kind in kinds for go in (True, False)}
        until(lambda: all(f"go:{job.id}" in steps(shop, job) for job in jobs))
        assert [shop.emit(f"go:{job.id}", go) for job, go in jobs.items()] == [1] * 4
        for job, go in jobs.items():
            assert job.result(60) == -7 if go else undo_job(shop, job).result(60) is None
    assert sales(shop) == (22, 12)


@pytest.mark.slow
@pytest.mark.parametrize("kind", worker_app.FLOWS)
def test_flow_resumes_after_worker_is_killed(shop: App, url: str, tmp_path: Path, kind: str):
    command = [sys.executable, "-c", "from tests.work.flows.worker_app import serve; serve()"]
    with warm.Popen(command, env={**os.environ, "RELET_URL": url}, cwd=Path(__file__).parents[3]) as parent:
        try:
            for kill in KILLS:
                count, approved = tmp_path / str(kill), kill <= BOUNDARIES
                job = worker_app.FLOWS[kind].options(tags={"kill": str(kill), "count": str(count)}).enqueue()
                shop.emit(f"go:{job.id}", approved)
                if approved:
                    assert job.result(120) == -7
                else:
                    until(lambda job=job: row(shop, job).state == "cancelled", 120)
                    undo_job(shop, job).result(120)
                assert count.with_suffix(".killed").exists() is (kill <= BOUNDARIES + OF_ITS_UNDO)
        finally:
            parent.terminate()
    kept = sum(kill <= BOUNDARIES for kill in KILLS)
    assert sales(shop) == (11 * kept, 2 * kept + 4 * (len(KILLS) - kept))


@pytest.mark.slow
@on_sqlite
def test_flow_receives_an_event_in_one_parallel_branch_while_a_step_is_running_in_another(app: App):
    answered = threading.Event()

    async def listen(flow: AsyncFlow) -> None:
        await flow.wait_for("go")
        await flow.sleep("10ms")
        await flow.step(answered.set)

    @app.task
    async def both(flow: AsyncFlow) -> bool:
        return (await asyncio.gather(flow.step(partial(answered.wait, 60)), listen(flow)))[0]

    with app.worker():
        job = both.enqueue()
        until(lambda: len(steps(app, job)) == 2)
        assert (steps(app, job)["wait"].under_way, app.emit("go")) == (True, 1)
        assert (job.result(60), row(app, job).epoch) == (True, 1)


@pytest.mark.slow
@on_sqlite
def test_worker_that_is_shutting_down_finishes_the_current_step_and_then_requeues_the_flow(app: App):
    @app.task
    def long(flow: Flow) -> None:
        flow.step(lambda: until(lambda: flow.stopping), name="first")
        flow.step(dict[str, int], name="second")

    job = long.enqueue()
    with app.worker() as worker:
        until(lambda: steps(app, job))
        worker.drain("1m")
        until(lambda: row(app, job).state == "ready")
    assert {label: step.state for label, step in steps(app, job).items()} == {"first": "done"}


@pytest.mark.slow
@on_sqlite
def test_cancelling_a_flow_lets_undoable_steps_finish_and_interrupts_the_other_steps(app: App):
    done: list[str] = []
    stopped = asyncio.Event()

    @app.task
    async def charge() -> str:
        done.append("began")
        await stopped.wait()
        return "receipt"

    @app.task
    def refund(receipt: str) -> None:
        done.append(receipt)

    async def endless() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            stopped.set()

    @app.task
    async def pays(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.step(endless), flow.step(charge.call(), undo=refund))

    with app.worker():
        job = pays.enqueue()
        until(lambda: done)
        job.cancel(grace="1m")
        undo_job(app, job).result(60)
    assert done == ["began", "receipt"]


@on_sqlite
def test_step_result_that_the_store_rejects_fails_only_its_own_flow(app: App):
    with app.transaction() as db:
        db.execute(
            "create trigger no before insert on relet_step when new.key = '3' begin select raise(abort, 'no'); end"
        )

    @app.task(retry=1)
    async def stamps(flow: AsyncFlow, n: int) -> None:
        await flow.now(key=n)

    jobs = app.enqueue_many(stamps.call(n) for n in range(5))
    with app.worker():
        until(lambda: all(row(app, job).state.ended for job in jobs))
    assert [row(app, job).state == "succeeded" for job in jobs] == [True, True, True, False, True]


@pytest.mark.slow
def test_flow_always_wakes_when_an_event_is_emitted_just_as_it_starts_to_wait(app: App):
    @app.task
    async def waits(flow: AsyncFlow, n: int) -> int:
        # The event comes from outside the flow, whose context a thread would inherit on free-threaded Python.
        emitters.append(threading.Timer(n % 10 / 2000, contextvars.Context().run, (app.emit, f"go:{n}", n)))
        emitters[-1].start() if flow.epoch == 1 else emitters.pop()
        return await flow.wait_for(f"go:{n}", int)

    emitters: list[threading.Timer] = []
    races = range(int(os.environ.get("RELET_TEST_RACES", "100")))
    with app.worker():
        jobs = [waits.enqueue(n) for n in races]
        assert [job.result(120) for job in jobs] == list(races)
    for emitter in emitters:
        emitter.join()


@pytest.mark.slow
def test_encrypted_flow_can_be_undone_after_key_rotation(app: App, url: str):
    app.settings = app.settings.override({"keys": "o" * 43})
    undone: list[str] = []

    @app.task
    def echo(word: str) -> str:
        return word

    @app.task
    def take_back(word: str) -> None:
        undone.append(word)

    @app.task
    def tells(flow: Flow) -> None:
        word = flow.step(echo.call(flow.wait_for("word", str)), undo=take_back)
        flow.run(echo.call(word), key="job", undo=take_back)
        flow.sleep("1d")

    job = tells.enqueue()
    app.emit("word", "rosebud")
    with app.worker():
        until(lambda: "sleep" in steps(app, job) and row(app, job).state == "scheduled")
    app.settings = app.settings.override({"keys": f"{'n' * 43},{'o' * 43}"})
    app.keys.rotate()
    app.settings = app.settings.override({"keys": "n" * 43})
    job.cancel()
    with app.worker():
        until(lambda: undone == ["rosebud"] * 2)
    with App(url) as stranger:
        assert len(steps(stranger, job)) == 4
        assert "rosebud" not in repr(steps(stranger, job))


@on_sqlite
def test_sys_exit_in_step_fails_step_without_stopping_event_loop(app: App):
    def plain() -> None:
        sys.exit(2)

    async def awaited() -> None:
        sys.exit(2)

    @app.task
    async def exits(flow: AsyncFlow) -> list[str]:
        ends = await asyncio.gather(flow.step(plain, retry=1), flow.step(awaited, retry=1), return_exceptions=True)
        return [end.kind for end in ends if isinstance(end, StepFailed)]

    @app.task(retry=1)
    async def no_flow() -> str:
        return repr(await asyncio.gather(awaited(), return_exceptions=True))

    with app.worker():
        assert exits.enqueue().result(60) == ["SystemExit"] * 2
        assert no_flow.enqueue().result(60) == "[SystemExit(2)]"


@pytest.mark.slow
def test_flow_that_uses_a_semaphore_does_not_deadlock_a_single_slot_worker(app: App):
    @app.task(order="printer")
    async def convert(n: int) -> int:
        return n

    @app.task
    async def delegate(flow: AsyncFlow, n: int) -> int:
        await flow.start(convert.call(0))  # This job is ahead of the child job in its line.
        return await flow.run(convert.call(n))

    @app.task
    async def convert_all(flow: AsyncFlow) -> int:
        one_at_a_time = asyncio.Semaphore(1)

        async def one(call: Call[int]) -> int:
            async with one_at_a_time:
                return await flow.run(call)

        return sum(await asyncio.gather(one(delegate.call(1)), one(convert.call(2))))

    job = convert_all.enqueue()
    with app.worker(slots=1):
        assert job.result(60) == 3
