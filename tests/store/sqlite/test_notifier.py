"""On SQLite, a commit that makes jobs ready wakes the idle workers on the same host."""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from relet.clock import ManualClock
from relet.job.job import After
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule
from relet.store.open import open_store
from relet.store.port.store import Notifier, Store
from relet.store.sqlite.notifier import MAX_LISTENERS
from tests.store.helpers import Worker, new, news, put, put_new

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="no abstract sockets on this platform")

Open = Callable[[], Store]


@pytest.fixture(params=["file", "memory"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/jobs.db" if request.param == "file" else f"sqlite:///:memory:?name={tmp_path.name}"


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def opened(url: str, clock: ManualClock) -> Iterator[Open]:
    """Provide a function that opens another connection. All connections are closed after the test."""
    with ExitStack() as stack:

        def open_one() -> Store:
            store = open_store(url, clock)
            stack.callback(store.close)
            return store

        yield open_one


@pytest.fixture
def store(opened: Open) -> Store:
    return opened()


def notifier_of(store: Store) -> Notifier:
    notifier = store.notifier()
    assert notifier is not None
    return notifier


def test_worker_is_notified_when_a_job_is_enqueued_on_another_connection(opened: Open, store: Store):
    notifier = notifier_of(store)
    assert not notifier.take()

    put_new(opened())

    assert notifier.take()
    assert not notifier.take()


@pytest.mark.slow
def test_all_idle_workers_are_notified(opened: Open, store: Store):
    first, second = notifier_of(store), notifier_of(other := opened())

    put_new(other)

    assert first.take()
    assert second.take()


@pytest.mark.slow
def test_rolled_back_enqueue_does_not_notify(opened: Open, store: Store):
    notifier = notifier_of(store)
    other = opened()
    other.close_queue("shut", "me", "")

    with pytest.raises(Exception, match="closed"):
        other.enqueue([new(queue="default"), new(queue="shut")])

    assert not notifier.take()


@pytest.mark.slow
def test_worker_is_notified_when_a_delayed_job_becomes_due_or_a_dead_workers_job_is_requeued(
    opened: Open, clock: ManualClock
):
    store, other = opened(), opened()
    notifier = notifier_of(store)
    put_new(other, delay_us=10)
    assert not notifier.take()
    clock.advance(10)
    other.promote(10)
    assert notifier.take()

    worker = Worker(other)
    worker.claim(1)
    assert not notifier.take()
    other.reclaim(worker.id, "killed")

    assert notifier.take()


@pytest.mark.slow
@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.REJECT])
@pytest.mark.parametrize("awaited", [False, True])
def test_worker_is_notified_when_a_job_frees_a_slot_in_a_queue_with_a_concurrency_limit(
    opened: Open, ended: Ended, *, awaited: bool
):
    store = opened()
    parent, _ = put(store, *news(2))
    if awaited:
        put_new(store, queue="other", after=(After(parent),))
    store.limit_queue("default", QueueRule(1), "ann")
    worker = Worker(store)
    claim = worker.take()
    notifier = notifier_of(opened())
    notifier.take()

    worker.end(claim, ended)

    assert notifier.take()


@pytest.mark.slow
def test_closed_store_frees_its_listener_socket(opened: Open):
    for _ in range(2 * MAX_LISTENERS):
        gone = opened()
        assert gone.notifier() is not None
        gone.close()


@pytest.mark.slow
def test_worker_gets_no_notifications_when_the_maximum_number_of_workers_is_already_listening(opened: Open):
    stores = [opened() for _ in range(MAX_LISTENERS + 1)]

    assert [store.notifier() is None for store in stores] == [False] * MAX_LISTENERS + [True]
