"""When several dead jobs with an order key are retried together, they rejoin the key's queue in a defined order."""

import pytest

from relet.job.job import After
from relet.store.port.store import Store
from tests.store.contract.test_order_keys import drained, ordered
from tests.store.helpers import Worker, ids, new, put


def bury(worker: Worker, count: int) -> None:
    for _ in range(count):
        worker.store.resolve_dependencies(100)
        worker.bury(worker.take())


def wait_for(store: Store, parents: list[bytes]) -> None:
    """Enqueue a job of another task that keeps waiting for these parents while they are dead."""
    put(store, new("child", after=tuple(After(parent, hold=True) for parent in parents)))
    store.resolve_dependencies(100)


@pytest.mark.parametrize(
    ("awaited", "expected"),
    [("", "hnabc"), ("abc", "habcn"), ("ac", "hacnb")],
    ids=["none awaited", "all awaited", "some awaited"],
)
def test_ordered_jobs_that_are_retried_together_keep_their_relative_order(store: Store, awaited: str, expected: str):
    """The jobs a, b and c are retried while h is the first job of the key and n is next."""
    jobs = dict(zip("abchn", put(store, *[ordered(continues=True) for _ in range(5)]), strict=True))
    worker = Worker(store)
    if awaited:
        wait_for(store, [jobs[name] for name in awaited])
    bury(worker, 3)
    store.retry_many_dead([jobs[name] for name in "abc"], "ann")
    assert drained(worker) == [jobs[name] for name in expected]


def test_retried_parent_jobs_run_in_their_original_order_before_their_child(store: Store):
    parents, worker = put(store, *[ordered(continues=True) for _ in range(2)]), Worker(store)
    rest = put(store, ordered(after=tuple(After(parent, hold=True) for parent in parents)), ordered())
    bury(worker, 2)
    store.retry_many_dead(parents, "ann")
    assert drained(worker) == parents + rest


def test_retried_parent_jobs_run_in_their_original_order(store: Store):
    parents, worker = put(store, *[ordered(continues=True) for _ in range(2)]), Worker(store)
    wait_for(store, parents)
    bury(worker, 2)
    store.retry_many_dead(parents, "ann")
    assert drained(worker) == parents


def test_retried_jobs_keep_their_order_when_a_new_job_depends_on_them(store: Store):
    *parents, head, last = put(store, *[ordered(continues=True) for _ in range(4)])
    worker = Worker(store)
    bury(worker, 2)
    store.retry_many_dead(parents, "ann")
    wait_for(store, parents)
    assert drained(worker) == [head, *parents, last]


def test_periodic_cleanup_keeps_jobs_with_the_same_order_key_in_sequence(store: Store):
    blocked, waiting = put(store, ordered("blocked"), ordered("blocked"))
    worker = Worker(store)
    bury(worker, 1)
    put(store, ordered("running"), ordered("running"))
    worker.take()
    store.sweep_lines("", 10)
    assert worker.claim() == ()
    assert not store.release_line(waiting)
    assert store.release_line(blocked)
    assert ids(worker.claim()) == [waiting]


def test_retried_job_skips_ahead_when_another_job_is_waiting_for_it(store: Store):
    """All jobs share an order key. The retried job runs second, after the one that is already first."""
    parent, head, *waiting = put(store, *[ordered(continues=True) for _ in range(6)])
    worker = Worker(store)
    wait_for(store, [parent])
    bury(worker, 1)
    store.resolve_dependencies(100)
    store.retry_dead(parent, None, "ann")
    assert drained(worker) == [head, parent, *waiting]
