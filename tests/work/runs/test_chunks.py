"""Test chunks on real workers."""

import asyncio
import random
from contextlib import closing
from threading import Event

import pytest

from relet import App, Breaker, State, current
from relet.settings import Settings
from tests.crash.harness import RawDatabase
from tests.store.invariants import check_invariants
from tests.support.waiting import WAIT_SECONDS, until
from tests.work.worker_pair import Pair


@pytest.fixture
def app(shared_url, tmp_path):
    code = {"url": shared_url, "poll": "20ms", "heartbeat": "50ms", "cancel_grace": "50ms", "lock_dir": str(tmp_path)}
    with closing(App()) as app:
        app.settings = Settings.load(code=code, env={}, cwd=tmp_path)
        yield app


class Doubler:
    """A chunk task that raises for the item 13, and does not return for a negative item until it is released."""

    def __init__(self, app, is_async, **options):
        self.calls = []
        self.release = Event()
        self._app = app

        def finish(numbers):
            if 13 in numbers:
                raise ValueError("unlucky")
            return [2 * n for n in numbers]

        def double(numbers: list[int]) -> list[int]:
            self.calls.append(numbers)
            if min(numbers) < 0:
                self.release.wait(WAIT_SECONDS)
            current().raise_if_cancelled()
            return finish(numbers)

        async def double_async(numbers: list[int]) -> list[int]:
            self.calls.append(numbers)
            if min(numbers) < 0:
                await asyncio.to_thread(self.release.wait, WAIT_SECONDS)
            return finish(numbers)

        options = {"size": 3, "wait": "1h", "max_attempts": 1, **options}
        self.task = app.chunk_task(**options)(double_async if is_async else double)

    def enqueue(self, *numbers):
        return self._app.enqueue_many(self.task.call(n) for n in numbers)


def final_states(jobs):
    until(lambda: all(job.info().state.ended for job in jobs))
    return [job.info().state for job in jobs]


both_kinds = pytest.mark.parametrize("is_async", [False, True])


@both_kinds
def test_one_slot_runs_full_chunks_and_isolates_the_bad_item(app, is_async):
    doubler = Doubler(app, is_async)
    jobs = doubler.enqueue(1, 13, 2, 3, 4, 5)
    with app.worker(slots=1):
        assert final_states(jobs).index(State.DEAD) == 1

    assert doubler.calls == [[1, 13, 2], [1], [13, 2], [13], [2], [3, 4, 5]]
    assert [job.result() for job in jobs[2:]] == [4, 6, 8, 10]


@pytest.mark.slow
@both_kinds
def test_only_the_hanging_item_fails_after_a_timeout(app, is_async):
    doubler = Doubler(app, is_async, timeout="1s")
    jobs = doubler.enqueue(1, -1, 2)
    with app.worker(slots=1):
        assert final_states(jobs) == ["succeeded", "dead", "succeeded"]
        doubler.release.set()

    assert sorted(doubler.calls[1:]) == [[-1], [1], [2]]


@both_kinds
def test_cancelling_one_item_does_not_interrupt_the_call(app, is_async):
    doubler = Doubler(app, is_async)
    jobs = doubler.enqueue(-1, 1, 2)
    with app.worker() as worker:
        until(lambda: doubler.calls)
        jobs[0].cancel()
        until(lambda: worker._runner.runs[jobs[0].id.bytes, 1].stop)
        doubler.release.set()
        assert final_states(jobs) == ["cancelled", "succeeded", "succeeded"]

    assert len(doubler.calls) == 1


def test_item_that_is_cancelled_while_its_chunk_fills_is_not_passed(app):
    doubler = Doubler(app, False)
    jobs = doubler.enqueue(1, 2)
    with app.worker():
        until(lambda: jobs[0].info().state is State.RUNNING)
        jobs[0].cancel()
        assert final_states(jobs[:1]) == ["cancelled"]
        final_states(doubler.enqueue(3, 4))

    assert doubler.calls == [[2, 3, 4]]


@both_kinds
def test_shutdown_returns_waiting_and_interrupted_items_which_then_share_chunks_again(app, is_async):
    doubler = Doubler(app, is_async)
    jobs = doubler.enqueue(-1, 1, 2, 3)
    with app.worker(grace="1h") as worker:
        until(lambda: doubler.calls and jobs[3].info().state is State.RUNNING)
        worker.drain()
        until(lambda: jobs[3].info().state is State.READY)
        worker.stop()
    doubler.release.set()
    with app.worker():
        assert final_states([*jobs, *doubler.enqueue(4, 5)]) == ["succeeded"] * 6

    assert list(map(len, doubler.calls)) == [3, 3, 3]


def test_queue_limit_counts_items(app):
    app.queue("default", concurrency=2)
    doubler = Doubler(app, False, wait=0)
    jobs = doubler.enqueue(*range(6))
    with app.worker():
        assert final_states(jobs) == ["succeeded"] * 6

    assert max(map(len, doubler.calls)) == 2


def test_breaker_counts_calls_and_not_items(app):
    @app.chunk_task(name="send", size=3, max_attempts=1, breaker=Breaker(failures=2, cool="1h"))
    def send(numbers: list[int]) -> None:
        raise ConnectionError

    jobs = app.enqueue_many(send.call(n) for n in range(6))
    events = []
    with app.worker(slots=1, emit=lambda event, **_: events.append(event)):
        assert final_states(jobs) == ["dead"] * 6
        until(lambda: "breaker.opened" in events)


def test_replacement_of_an_item_that_waits_for_its_chunk_is_not_dropped(app):
    doubler = Doubler(app, False, size=2)
    replacing = doubler.task.options(unique="row", on_conflict="replace")
    first = replacing.enqueue(1)
    with app.worker():
        until(lambda: first.info().state is State.RUNNING)
        newer = replacing.enqueue(2)
        doubler.enqueue(3, 4)
        assert newer.result(WAIT_SECONDS) == 4


CODE = """
import os, time
from relet import App
app = App()

@app.chunk_task(name="double", size=20, wait=WAIT, max_attempts=1)
def double(numbers: list[int]) -> list[int]:
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(f"{os.getpid()} {len(numbers)}\\n")
    time.sleep(0.005 * len(numbers))
    if 13 in numbers:
        raise ValueError("unlucky")
    return [2 * n for n in numbers]
"""


def calls_of(pair):
    lines = pair.ledger.read_text().splitlines() if pair.ledger.exists() else []
    return [tuple(map(int, line.split())) for line in lines]


@pytest.mark.slow
def test_burst_runs_a_partial_chunk_at_once(app, shared_url, tmp_path):
    pair = Pair(tmp_path, "doubling", CODE.replace("WAIT", "3600"), shared_url)
    Doubler(app, False, name="double").enqueue(*range(100, 125))

    assert pair.run("-m", "relet", "worker", "-A", "doubling", "--burst").wait(WAIT_SECONDS) == 0
    assert sorted(size for _, size in calls_of(pair)) == [5, 20]


@pytest.mark.slow
def test_no_item_is_lost_or_settled_twice_while_workers_are_killed(app, shared_url, tmp_path):
    doubler = Doubler(app, False, name="double")
    rng = random.Random(7)
    jobs = []
    with Pair(tmp_path, "doubling", CODE.replace("WAIT", "0.05"), shared_url, "--slots", "2") as pair:
        for _ in range(5):
            wanted = len(calls_of(pair)) + rng.randint(1, 6)
            jobs += doubler.enqueue(*range(len(jobs), len(jobs) + 200))
            until(lambda wanted=wanted: len(calls_of(pair)) >= wanted)
            pair.kill(pair.index_of(calls_of(pair)[-1][0]))
            final_states(jobs[-200:])

    db = RawDatabase(shared_url)
    assert jobs.pop(13).info().state is State.DEAD
    assert [job.result() for job in jobs] == [2 * n for n in range(1_000) if n != 13]
    assert db.rows("select count(*) from relet.finished where outcome = 'succeeded'") == [(999,)]
    assert db.rows("select 1 from relet.attempt where outcome = 'lost'"), "no worker was killed during a chunk"
    check_invariants(db)
