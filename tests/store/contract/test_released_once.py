"""A job changes state only once, even if one transaction reaches it in two ways."""

import pytest

from relet.clock import HOUR, MINUTE
from relet.job.job import After, NewJob, Options
from relet.job.state import State
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import Worker, new, put, put_new

LIMITED = Options(gates=(("api", "", 1),))


def state_of(store: Store, job_id: bytes) -> State:
    row = store.insights.job(job_id)
    assert row is not None
    return row.state


def enqueue_unresolved(store: Store, *jobs: NewJob) -> None:
    transaction = store.begin()
    transaction.store.enqueue(jobs)
    transaction.commit()


@pytest.mark.parametrize("options", [Options(), LIMITED, Options(fair="acme")], ids=["plain", "limited", "fair"])
@pytest.mark.parametrize(("delay_us", "expected"), [(0, State.READY), (HOUR, State.SCHEDULED)])
def test_job_with_an_already_finished_dependency_is_unblocked_exactly_once(
    store: Store, options: Options, delay_us: int, expected: State
):
    store.declare_limits({"api": QueueRule(5)}, "code")
    parent = put_new(store)
    worker = Worker(store)
    worker.end(worker.take())
    child = new(options=options, after=(After(parent),), delay_us=delay_us)
    enqueue_unresolved(store, child)

    assert store.resolve_dependencies(10) == 1

    assert state_of(store, child.id) is expected


def test_job_waiting_for_both_a_parent_and_a_rate_limit_is_made_ready_only_once(store: Store, bed: Bed):
    store.declare_limits({"api": QueueRule(rates=parse_rates("2/m"))}, "code")
    worker = Worker(store)
    put(store, new(options=LIMITED), new(options=LIMITED))
    for claim in worker.claim():
        worker.end(claim)
    cancelled = put_new(store)
    store.cancel(cancelled, "", "ann", 0)
    parent = new()
    child = new(options=LIMITED, after=(After(parent.id),))
    skipped = new(options=LIMITED, after=(After(cancelled),))
    enqueue_unresolved(store, parent, child, skipped)
    worker.end(worker.take())
    assert state_of(store, child.id) is State.WAITING
    bed.advance(2 * MINUTE)

    store.resolve_dependencies(10)

    assert state_of(store, child.id) is State.READY


def test_dead_job_listed_twice_is_retried_once(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.bury(worker.take())

    assert store.retry_many_dead([job_id, job_id], "ann") == [job_id]

    assert state_of(store, job_id) is State.READY
