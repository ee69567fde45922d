"""Change the priority or the run time of a pending job. The job then behaves like any other job."""

import pytest

from relet.clock import SECOND
from relet.job.job import After, NewJob, Options
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import IDS, Worker, new, news, put, put_new

LATER = 60 * SECOND


def claimed(worker: Worker, limit: int = 10) -> list[bytes]:
    return [claim.job_id for claim in worker.claim(limit)]


def limited_job(**fields: object) -> NewJob:
    return new(options=Options(gates=(("stripe", "", 1),)), **fields)  # type: ignore[arg-type]  # fields of NewJob


# ── Changing the priority ──
def test_raised_priority_moves_job_ahead_of_older_jobs(store: Store) -> None:
    first, second, third = put(store, *news(3))
    assert store.prioritize(third, 2) is State.READY
    assert claimed(Worker(store)) == [third, first, second]


def test_setting_the_same_priority_again_keeps_a_jobs_place_in_the_queue(store: Store) -> None:
    jobs = put(store, *news(3))
    store.prioritize(jobs[0], 1)
    assert claimed(Worker(store)) == jobs


def test_new_priority_of_scheduled_job_applies_when_due(bed: Bed, store: Store) -> None:
    late, ready = put_new(store, delay_us=SECOND), put_new(store)
    assert store.prioritize(late, 3) is State.SCHEDULED
    bed.advance(2 * SECOND)
    store.promote(10)
    assert claimed(Worker(store)) == [late, ready]


def test_new_priority_of_dependent_job_applies_after_parents_finish(store: Store) -> None:
    parent, worker = put_new(store), Worker(store)
    child = put_new(store, after=(After(parent),))
    claim = worker.take()
    other = put_new(store)
    assert store.prioritize(child, 2) is State.WAITING
    worker.end(claim)
    assert claimed(worker) == [child, other]


def test_running_or_finished_job_cannot_be_reprioritized_or_rescheduled(store: Store) -> None:
    job_id, worker = put_new(store), Worker(store)
    claim = worker.take()
    assert store.prioritize(job_id, 3) is State.RUNNING
    assert store.snooze(job_id, None) is State.RUNNING
    worker.end(claim)
    assert store.prioritize(job_id, 3) is State.SUCCEEDED
    assert store.snooze(job_id, store.now() + LATER) is State.SUCCEEDED
    found = store.insights.job(job_id)
    assert found is not None
    assert found.priority == 1


def test_prioritize_and_snooze_return_none_for_unknown_job(store: Store) -> None:
    assert store.prioritize(IDS.job(), 3) is None
    assert store.snooze(IDS.job(), None) is None


def test_reprioritized_jobs_are_still_shared_fairly_between_tenants(store: Store) -> None:
    of = {tenant: put(store, *news(3, options=Options(fair=tenant))) for tenant in "ab"}
    for job_id in (*of["a"], of["b"][0]):
        store.prioritize(job_id, 2)
    order = claimed(Worker(store))
    assert of["b"][0] in order[:2], "it must not wait behind all jobs of the other tenant"
    assert set(order[4:]) == set(of["b"][1:])


# ── Changing the run time ──
def test_snoozed_ready_job_does_not_run_before_new_time(bed: Bed, store: Store) -> None:
    job_id, worker = put_new(store), Worker(store)
    assert store.snooze(job_id, store.now() + LATER) is State.READY
    assert state_of(store, job_id) is State.SCHEDULED
    assert (store.promote(10), claimed(worker)) == ([], [])
    bed.advance(LATER)
    store.promote(10)
    assert claimed(worker) == [job_id]


def test_scheduled_job_can_be_moved_earlier_later_or_to_now(store: Store) -> None:
    job_id = put_new(store, delay_us=LATER)
    for run_at in (store.now() + SECOND, store.now() + 9 * LATER):
        assert store.snooze(job_id, run_at) is State.SCHEDULED
        found = store.insights.job(job_id)
        assert found is not None
        assert found.run_at == run_at
    store.snooze(job_id, store.now() - SECOND)
    assert claimed(Worker(store)) == [job_id]


def test_asking_to_run_an_already_ready_job_now_keeps_its_place_in_the_queue(store: Store) -> None:
    jobs = put(store, *news(3))
    assert store.snooze(jobs[0], None) is State.READY
    assert claimed(Worker(store)) == jobs


def test_postponed_job_still_waits_for_its_new_start_time_after_its_parent_finishes(bed: Bed, store: Store) -> None:
    parent, worker = put_new(store), Worker(store)
    child = put_new(store, after=(After(parent),))
    assert store.snooze(child, store.now() + LATER) is State.WAITING
    worker.end(worker.take())
    assert state_of(store, child) is State.SCHEDULED
    assert store.snooze(child, None) is State.SCHEDULED
    assert state_of(store, child) is State.READY


def test_job_keeps_its_unique_key_and_attempt_count_when_its_priority_or_start_time_changes(store: Store) -> None:
    job_id, worker = put_new(store, unique="k"), Worker(store)
    worker.fail(worker.take())
    store.snooze(job_id, None)
    store.prioritize(job_id, 3)
    store.snooze(job_id, store.now() + LATER)
    store.snooze(job_id, None)
    assert put(store, new(unique="k")) == [job_id]
    assert worker.take().counters.attempt == 1


@pytest.mark.parametrize(("expires_us", "left"), [(SECOND, None), (2 * LATER, 2 * LATER)])
def test_postponing_a_job_beyond_its_expiry_time_removes_the_expiry(
    store: Store, expires_us: int, left: int | None
) -> None:
    job_id = put_new(store, options=Options(expires_us=expires_us, max_attempts=7))
    store.snooze(job_id, store.now() + LATER)
    found = store.insights.job(job_id)
    assert found is not None
    options = found.options or ""
    assert ('"expires_us"' in options, "max_attempts" in options) == (left is not None, True)


# ── Jobs with keyed limits ──
def test_postponing_a_job_gives_its_slot_in_a_shared_concurrency_limit_to_the_next_job(bed: Bed, store: Store) -> None:
    store.set_limit("stripe", QueueRule(1), "ann")
    first, second, third = put(store, limited_job(), limited_job(), limited_job())
    store.snooze(first, store.now() + LATER)
    assert [state_of(store, one) for one in (first, second, third)] == [State.SCHEDULED, State.READY, State.WAITING]
    assert store.snooze(third, store.now() + LATER) is State.WAITING
    assert state_of(store, third) is State.SCHEDULED
    store.snooze(first, None)
    assert state_of(store, first) is State.WAITING, "it must pass its limit again"


def test_job_keeps_its_slot_in_a_shared_concurrency_limit_when_its_priority_changes(store: Store) -> None:
    store.set_limit("stripe", QueueRule(1), "ann")
    first, second = put(store, limited_job(), limited_job())
    store.prioritize(first, 0)
    assert [state_of(store, one) for one in (first, second)] == [State.READY, State.WAITING]


def test_waiting_job_with_the_highest_priority_gets_the_next_slot_in_a_shared_concurrency_limit(store: Store) -> None:
    store.set_limit("stripe", QueueRule(1), "ann")
    _, second, third = put(store, limited_job(), limited_job(), limited_job())
    assert store.prioritize(third, 3) is State.WAITING
    worker = Worker(store)
    worker.end(worker.take())
    assert [state_of(store, one) for one in (second, third)] == [State.WAITING, State.READY]
