"""An async task that blocks the event loop harms only the async jobs that had begun. The worker's clock skips ahead."""

import asyncio
import inspect
from collections.abc import Iterator
from contextlib import ExitStack
from threading import Event

import pytest

from relet import App, AsyncFlow, chain
from relet.runtime.clock import SystemClock
from relet.settings import Settings
from relet.work.burst import Burst
from relet.work.executors.event_loop import LoopExecutor
from relet.work.worker import Worker
from tests.support.units import MINUTE, SECOND
from tests.support.waiting import WAIT_SECONDS, until
from tests.work.conftest import Sandbox


class SkippingClock(SystemClock):
    """A real clock that can skip ahead, because the worker's threads need time to pass."""

    skipped_us = 0

    def steady(self) -> int:
        return super().steady() + self.skipped_us


class Rig:
    """An app whose task `hang` blocks until `answer` is called. The other tasks append to `ran`."""

    def __init__(self, sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sandbox = sandbox
        self.app = app = App(settings=Settings.load({"url": sandbox.url, "lease": "10h", "poll": "50ms"}, env={}))
        self.clock = SkippingClock()
        # Only skipped time counts for a block, so that a busy machine cannot lengthen it.
        ping, blocked_us = LoopExecutor.ping, LoopExecutor.blocked_us
        monkeypatch.setattr(LoopExecutor, "ping", lambda loop, _: ping(loop, self.clock.skipped_us))
        monkeypatch.setattr(LoopExecutor, "blocked_us", lambda loop, _: blocked_us(loop, self.clock.skipped_us))
        self.ran = []
        self.calls = []
        self.stack = ExitStack()
        self.stack.callback(app.close)

        @app.task(name="hang")
        async def hang() -> None:
            self.ask_the_bank()

        @app.task(name="fetch")
        async def fetch(n: int) -> int:
            self.ran.append(n)
            return n

        @app.task(name="mail")
        def mail() -> None: ...

        self.hang, self.fetch, self.mail = hang, fetch, mail

    def ask_the_bank(self) -> None:
        answered = Event()
        self.calls.append(answered)
        answered.wait(WAIT_SECONDS)  # the blocking line

    def start(self, **given) -> None:
        self.worker = worker = Worker(self.app, self.app.settings, emit=self.sandbox._emit, clock=self.clock, **given)
        worker.start()
        self.stack.callback(worker.wait, WAIT_SECONDS)
        self.stack.callback(worker.stop)
        self.stack.callback(lambda: [call.set() for call in self.calls])

    def await_call(self, number: int = 1) -> None:
        until(lambda: len(self.calls) >= number)
        self.skip(0)

    def answer(self) -> None:
        self.calls[-1].set()

    def await_claims(self, *jobs) -> None:
        until(lambda: {job.id for job in jobs} <= set(self.worker.status().active_job_ids))

    def skip(self, us: int) -> None:
        """Skip ahead, and wait until the watchdog has looked and the store has what the worker did about it."""
        self.clock.skipped_us += us
        watchdog = self.worker._watchdog
        for _ in range(3):
            has_looked = Event()
            beats, watchdog.beats = watchdog.beats, [*watchdog.beats, has_looked.set]
            watchdog._wake.set()
            assert has_looked.wait(WAIT_SECONDS)
            watchdog.beats = beats
        query = self.worker._dispatcher.query
        until(lambda: query(lambda consumer: len(consumer.held) == self.worker.status().active_jobs).result())

    def states(self, *jobs) -> list[str]:
        return [job.state for job in jobs]

    @property
    def warnings(self) -> list[dict]:
        return self.sandbox.emitted("worker.loop_blocked")


@pytest.fixture
def rig(sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    rig = Rig(sandbox, monkeypatch)
    with rig.stack:
        yield rig


@pytest.fixture
def any_rig(any_sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    rig = Rig(any_sandbox, monkeypatch)
    with rig.stack:
        yield rig


def blocking_line() -> int:
    lines, first = inspect.getsourcelines(Rig.ask_the_bank)
    return first + len(lines) - 1


def test_waiting_jobs_go_back_with_their_attempts_and_order_while_plain_jobs_run(any_rig: Rig):
    rig = any_rig
    blocker = rig.hang.enqueue()
    waiting = [rig.fetch.options(unique=f"n{n}" if n % 2 else None).enqueue(n) for n in range(5)]
    later = rig.fetch.enqueue(5)
    mail = rig.mail.enqueue()
    rig.start(slots=6)
    rig.await_claims(*waiting)
    rig.await_call()

    rig.skip(10 * SECOND)

    mail.result(WAIT_SECONDS)
    assert rig.states(blocker, *waiting, later) == ["running"] + ["ready"] * 6
    assert {(row.attempt, row.starts, row.releases) for row in map(rig.sandbox.row, waiting)} == {(0, 0, 1)}
    rig.answer()
    for job in (blocker, *waiting, later):
        job.result(WAIT_SECONDS)
    assert rig.ran == list(range(6))


def test_log_and_status_name_the_job_and_its_line_until_the_call_returns(any_rig: Rig):
    rig = any_rig
    job = rig.hang.enqueue()
    rig.start()
    rig.await_call()

    rig.skip(2 * MINUTE)

    culprit = f"job {job.id} of hang ({__file__}, line {blocking_line()}, in ask_the_bank)"
    (warning,) = rig.warnings
    assert warning["culprit"] == culprit
    assert "in hang\n" in warning["stack"]
    (problem,) = until(lambda: rig.app.status().problems)
    assert (problem.kind, problem.severity, problem.alert) == ("worker_hung", "warning", None)
    assert f"{culprit} has blocked its event loop for 2m" in problem.what
    rig.answer()
    until(lambda: not rig.app.status().problems)


def test_short_blocks_in_a_row_are_not_added_up(rig: Rig):
    jobs = [rig.hang.enqueue() for _ in range(10)]
    rig.start()
    rig.await_claims(*jobs)
    for number, job in enumerate(jobs, 1):
        rig.await_call(number)
        rig.skip(9 * SECOND)
        assert job.state == "running"
        assert rig.worker.healthy
        rig.answer()

    assert [rig.sandbox.ended(job).epoch for job in jobs] == [1] * 10
    assert rig.warnings == []


def test_each_requeue_doubles_the_wait_and_the_worker_warns_every_ten_minutes(rig: Rig):
    *blockers, last = *(rig.hang.enqueue() for _ in range(3)), rig.fetch.enqueue(1)
    rig.start()
    for number, seconds in enumerate((10, 20, 40), 1):
        rig.await_claims(last)
        rig.await_call(number)
        rig.skip((seconds - 1) * SECOND)
        assert last.state == "running"
        rig.skip(SECOND)
        assert last.state == "ready"
        if number < len(blockers):
            rig.answer()

    assert len(rig.warnings) == 1
    rig.skip(10 * MINUTE)
    assert len(rig.warnings) == 2


def test_job_that_could_expire_waits_in_the_worker(rig: Rig):
    @rig.app.task(name="code", expires="1h")
    async def code() -> None: ...

    rig.hang.enqueue()
    jobs = [code.enqueue(), rig.fetch.options(expires="1h").enqueue(1), rig.fetch.enqueue(2)]
    rig.start()
    rig.await_claims(*jobs)
    rig.await_call()

    rig.skip(30 * MINUTE)

    assert rig.states(*jobs) == ["running", "running", "ready"]
    rig.answer()
    assert [rig.sandbox.ended(job).epoch for job in jobs] == [1, 1, 2]


def test_job_that_has_begun_stays_in_the_worker(rig: Rig):
    @rig.app.task(name="slow")
    async def slow() -> None:
        rig.ran.append("slow")
        await asyncio.to_thread(lambda: until(lambda: rig.calls)[0].wait(WAIT_SECONDS))

    job = slow.enqueue()
    rig.hang.enqueue()
    rig.start()
    rig.await_call()

    rig.skip(30 * MINUTE)

    assert job.state == "running"
    rig.answer()
    assert rig.sandbox.ended(job).epoch == 1
    assert rig.ran == ["slow"]


def test_returned_jobs_of_every_kind_run_once(any_rig: Rig):
    rig = any_rig

    @rig.app.task(name="charge", at_most_once=True)
    async def charge() -> None:
        rig.ran.append("charge")

    @rig.app.task(name="order")
    async def order(flow: AsyncFlow) -> None:
        await flow.step(rig.fetch.call(1))

    @rig.app.chunk_task(name="embed", size=3, wait="1h")
    async def embed(texts: list[str]) -> None:
        rig.ran.append(texts)

    rig.hang.enqueue()
    rig.start()
    rig.await_call()
    jobs = [charge.enqueue(), order.enqueue(), *rig.app.enqueue_many(embed.call(text) for text in "abc")]
    jobs.append(rig.fetch.options(order="key").enqueue(2))
    rig.await_claims(*jobs)
    jobs.append(rig.fetch.options(order="key").enqueue(3))

    rig.skip(10 * SECOND)

    assert rig.states(*jobs) == ["ready"] * 6 + ["waiting"]
    rig.answer()
    for job in jobs:
        job.result(WAIT_SECONDS)
    assert sorted(rig.ran, key=str) == [1, 2, 3, ["a", "b", "c"], "charge"]
    assert rig.ran.index(2) < rig.ran.index(3)


def test_job_that_still_loads_its_input_has_not_begun(rig: Rig, monkeypatch: pytest.MonkeyPatch):
    @rig.app.task(name="seven")
    def seven() -> int:
        return 7

    read_results = App._stored_parent_results

    def read_once_the_loop_is_blocked(app: App, job_id: bytes):
        if not rig.calls:
            rig.hang.enqueue()
            until(lambda: rig.calls)
        return read_results(app, job_id)

    monkeypatch.setattr(App, "_stored_parent_results", read_once_the_loop_is_blocked)
    _, last = chain(seven.call(), rig.fetch.partial()).enqueue()
    rig.start()
    rig.await_call()

    rig.skip(10 * SECOND)

    assert last.state == "ready"
    rig.answer()
    assert last.result(WAIT_SECONDS) == 7
    assert rig.ran == [7]


def test_task_whose_decorator_hides_its_async_def_is_not_claimed_again(rig: Rig):
    async def lookup() -> None: ...

    hidden = rig.app.task(name="hidden")(lambda: lookup())  # noqa: PLW0108  the lambda stands for a decorator's wrapper
    rig.hang.enqueue()
    rig.start()
    rig.await_call()
    first = hidden.enqueue()
    until(rig.worker._loop.awaiting_tasks)

    rig.skip(10 * SECOND)

    second = hidden.enqueue()
    rig.mail.enqueue().result(WAIT_SECONDS)
    assert rig.states(first, second) == ["running", "ready"]
    rig.answer()
    second.result(WAIT_SECONDS)


@pytest.mark.parametrize("wrap", [asyncio.gather, asyncio.create_task, lambda call: asyncio.wait_for(call, 3600)])
def test_block_in_a_task_that_the_job_has_created_names_the_job(rig: Rig, wrap):
    async def inner() -> None:
        rig.ask_the_bank()

    @rig.app.task(name="outer")
    async def outer() -> None:
        await wrap(inner())

    job = outer.enqueue()
    rig.start()
    rig.await_call()

    rig.skip(10 * SECOND)

    assert rig.warnings[0]["culprit"].startswith(f"job {job.id} of outer ({__file__}, line {blocking_line()}")


def test_line_of_an_installed_application_is_in_the_file_of_its_task(rig: Rig):
    def installed(package: str, source: str, **names):
        exec(compile(source, f"/venv/site-packages/{package}.py", "exec"), names)
        return names["call"]

    answered = Event()
    get = installed("requests", "def call(): calls.append(event); event.wait(45)", calls=rig.calls, event=answered)
    rig.app.task(name="feed")(installed("shop", "async def call(): read()\ndef read(): get()", get=get)).enqueue()
    rig.start()
    rig.await_call()

    rig.skip(10 * SECOND)

    assert rig.warnings[0]["culprit"].endswith("of feed (/venv/site-packages/shop.py, line 2, in read)")


def test_burst_worker_keeps_its_jobs(rig: Rig):
    rig.hang.enqueue()
    job = rig.fetch.enqueue(1)
    rig.start(burst=Burst(10 * MINUTE))
    rig.await_claims(job)
    rig.await_call()

    rig.skip(10 * SECOND)

    assert job.state == "running"
    assert len(rig.warnings) == 1
    rig.answer()
    assert rig.worker.wait(WAIT_SECONDS)
    assert job.state == "succeeded"
