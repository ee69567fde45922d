"""Test that concurrent enqueues share a commit but keep their own results and errors."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
import weakref
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from relet import App
from relet.clock import Ids
from relet.errors import Contended, OutcomeUnknown, Refused, StoreFull, StoreUnavailable, Unconfirmed, UniqueConflict
from relet.job.job import NewJob, Options
from relet.store.connections import commit_queue as shared_module
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.port.values import Enqueued
from relet.store.shared import SharedStore

IDS = Ids()


def job(key: str | None = None) -> NewJob:
    return NewJob(IDS.job(), "t", "default", options=Options(unique=key), on_conflict="raise")


class FaultyStore:
    """A wrapper around a real store that records the size of each enqueue, and simulates outages and lost replies."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.sizes: list[int] = []
        self.lost_answers = 0
        self.away = 0
        self.then: list[Exception] = []
        """Errors to raise after the lost replies, one per call."""

    def enqueue(self, jobs: Sequence[NewJob]) -> list[Enqueued]:
        self.sizes.append(len(jobs))
        if self.away:
            self.away -= 1
            raise StoreUnavailable("away")
        if not self.lost_answers and self.then:
            raise self.then.pop(0)
        answers = self._store.enqueue(jobs)
        if self.lost_answers:
            self.lost_answers -= 1
            raise OutcomeUnknown("lost")
        return answers

    def close(self) -> None:
        self._store.close()

    def __getattr__(self, name: str) -> object:
        return getattr(self._store, name)


@pytest.fixture
def faulty(shared_url: str) -> FaultyStore:
    """On PostgreSQL, a lone enqueue skips the commit queue, so the two engines also compare those two ways."""
    return FaultyStore(open_store(shared_url))


@pytest.fixture
def shared(faulty: FaultyStore):
    made = SharedStore(lambda: faulty)  # type: ignore[arg-type, return-value]
    made.ping(0)
    yield made
    made.close()


def together(shared: SharedStore, batches: Sequence[Sequence[NewJob]]) -> list:
    """Enqueue each batch from its own thread while the connection is busy. Return each thread's result or exception."""
    with ThreadPoolExecutor(len(batches)) as pool:
        with shared.use():
            calls = [pool.submit(shared.enqueue, batch) for batch in batches]
            commit_queue = shared._process_connection().commit_queue.requests
            while len(commit_queue) < len(batches):
                threading.Event().wait(0.001)
        return [call.exception() or call.result() for call in calls]


def stored(faulty: FaultyStore) -> int:
    return sum(faulty.insights.counts().values())  # type: ignore[attr-defined]


def test_concurrent_enqueues_are_batched_into_one_commit(shared: SharedStore, faulty: FaultyStore) -> None:
    batches = [[job()], [job(), job()], [job()]]
    answers = together(shared, batches)
    assert answers == [[Enqueued(j.id, True) for j in batch] for batch in batches]
    assert faulty.sizes == [4]


def test_enqueues_that_arrive_during_a_lone_one_share_the_next_commit(kept_pg_url: str) -> None:
    faulty = FaultyStore(open_store(kept_pg_url))
    shared = SharedStore(lambda: faulty)
    shared.ping(0)
    queue = shared._process_connection().commit_queue
    write = faulty.enqueue
    followers = []

    def write_after_others_have_arrived(jobs):
        del faulty.enqueue
        assert not queue._leaders, "A lone enqueue skips the commit queue."
        followers.extend(pool.submit(shared.enqueue, [job()]) for _ in range(3))
        while len(queue.requests) < len(followers):
            threading.Event().wait(0.001)
        return write(jobs)

    faulty.enqueue = write_after_others_have_arrived
    with ThreadPoolExecutor(3) as pool:
        shared.enqueue([job()])

    assert [follower.result()[0].created for follower in followers] == [True] * 3
    assert (faulty.sizes, stored(faulty)) == ([1, 3], 4)
    shared.close()


def test_rejected_enqueue_does_not_affect_other_enqueues_in_the_same_commit(
    shared: SharedStore, faulty: FaultyStore
) -> None:
    shared.enqueue([job("taken")])
    good, other = job(), job("free")
    answers = together(shared, [[good], [job("taken")], [other]])
    assert (answers[0], answers[2]) == ([Enqueued(good.id, True)], [Enqueued(other.id, True)])
    assert isinstance(answers[1], UniqueConflict)
    assert stored(faulty) == 3


def test_each_concurrent_enqueue_gets_its_own_error_when_the_database_is_unavailable(
    shared: SharedStore, faulty: FaultyStore
) -> None:
    faulty.away = 1
    answers = together(shared, [[job()], [job()]])
    assert [type(answer) for answer in answers] == [StoreUnavailable, StoreUnavailable]
    assert answers[0] is not answers[1]
    assert stored(faulty) == 0
    shared.enqueue([job()])
    assert stored(faulty) == 1


def test_enqueue_retried_after_a_lost_database_reply_creates_no_duplicate_job(
    shared: SharedStore, faulty: FaultyStore
) -> None:
    faulty.lost_answers = 2
    mine = job("key")
    assert shared.enqueue([mine]) == [Enqueued(mine.id, True)]
    assert (len(faulty.sizes), stored(faulty)) == (3, 1)


def test_enqueue_reports_an_unknown_outcome_when_every_database_reply_is_lost(
    shared: SharedStore, faulty: FaultyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_module, "RETRY_DELAYS_US", (1, 1))
    faulty.lost_answers = 3
    with pytest.raises(OutcomeUnknown):
        shared.enqueue([job()])
    assert not shared._process_connection().commit_queue.requests


@pytest.mark.slow
@pytest.mark.parametrize("error", [Contended("busy"), StoreFull("full"), StoreUnavailable("away")])
def test_enqueue_reports_an_unknown_outcome_if_the_store_never_confirms_it(
    shared: SharedStore, faulty: FaultyStore, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    monkeypatch.setattr(shared_module, "RETRY_DELAYS_US", (1, 1))
    faulty.lost_answers, faulty.then = 1, [error, error]
    with pytest.raises(OutcomeUnknown, match="creates another job"):
        shared.enqueue([job()])
    assert stored(faulty) == 1


def test_enqueue_is_not_reported_as_refused_if_its_first_try_may_have_succeeded(
    shared: SharedStore, faulty: FaultyStore
) -> None:
    """The reply to the first try is lost, and the queue is closed before the second try."""
    faulty.lost_answers, faulty.then = 1, [Refused("closed. Nothing was enqueued.")]
    with pytest.raises(OutcomeUnknown) as caught:
        shared.enqueue([job()])
    assert isinstance(caught.value.__cause__, Refused)
    assert stored(faulty) == 1


def test_enqueue_survives_a_lost_reply_followed_by_a_lock_conflict(shared: SharedStore, faulty: FaultyStore) -> None:
    faulty.lost_answers, faulty.then = 1, [Contended("these jobs are being enqueued by another call")]
    mine = job()
    assert shared.enqueue([mine]) == [Enqueued(mine.id, True)]
    assert stored(faulty) == 1


def test_retried_enqueue_raises_if_the_replica_does_not_confirm_the_commit(
    shared: SharedStore, faulty: FaultyStore
) -> None:
    faulty.lost_answers, faulty.then = 1, [Unconfirmed("not confirmed")]
    with pytest.raises(Unconfirmed):
        shared.enqueue([job()])


def test_job_is_not_saved_later_if_ctrl_c_interrupted_its_enqueue(shared: SharedStore, faulty: FaultyStore) -> None:
    faulty.enqueue = interrupted  # type: ignore[method-assign]
    with pytest.raises(KeyboardInterrupt):
        shared.enqueue([job()])
    del faulty.enqueue
    shared.enqueue([job()])
    assert stored(faulty) == 1


def interrupted(jobs: Sequence[NewJob]) -> list[Enqueued]:
    raise KeyboardInterrupt


@pytest.mark.slow
def test_large_concurrent_enqueues_are_committed_separately(shared: SharedStore, faulty: FaultyStore) -> None:
    batches = [[job() for _ in range(1_500)], [job() for _ in range(900)], [job() for _ in range(5_000)]]
    answers = together(shared, batches)
    assert sorted(len(answer) for answer in answers) == [900, 1_500, 5_000]
    assert sum(faulty.sizes) == 7_400
    assert len(faulty.sizes) == 3


@pytest.mark.slow
def test_forked_process_opens_its_own_database_connection(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    shared = SharedStore(lambda: open_store(url))
    shared.enqueue([job()])
    with shared.use():  # The child must not wait for this lock, which is never released in its process.
        child = os.fork()
        if child == 0:
            status = 1
            try:
                shared.enqueue([job()])
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
    with shared.use() as store:
        assert sum(store.insights.counts().values()) == 2
    shared.close()


@pytest.mark.slow
def test_garbage_collected_app_closes_its_store(tmp_path: Path) -> None:
    app = App(f"sqlite+stdlib:///{tmp_path}/jobs.db").open()
    asyncio.run(app._threads.run(lambda: None))
    seen, shared = weakref.ref(app), app._shared_store
    assert shared._process_connection().store is not None
    del app
    gc.collect()
    assert seen() is None
    assert shared._process_connection().store is None


@pytest.mark.slow
def test_program_can_exit_while_a_daemon_thread_holds_the_database_connection(tmp_path: Path) -> None:
    program = """
import threading
from relet import App
app = App("sqlite:///jobs.db").open()
held = threading.Event()
def hang():
    with app._shared_store.use():
        held.set()
        threading.Event().wait()
threading.Thread(target=hang, daemon=True).start()
held.wait()
"""
    subprocess.run([sys.executable, "-W", "error", "-c", program], cwd=tmp_path, check=True, timeout=30)
