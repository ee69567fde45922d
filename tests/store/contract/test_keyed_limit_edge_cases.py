"""Edge cases of keyed limits: pauses requested as a job finishes, jobs replaced by unique key, and repairs."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.job import After, Options, ParentEnd
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, LimitPause
from tests.store.beds import Bed
from tests.store.contract.test_keyed_limits import MINUTE, limit, limited_job, limited_jobs, states
from tests.store.helpers import Worker, decide, new, put
from tests.store.invariants import check_invariants


@pytest.fixture(autouse=True)
def _invariants(bed: Bed) -> Iterator[None]:
    yield
    check_invariants(bed)


def test_pause_saved_with_a_job_result_already_blocks_the_next_job(store: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(2, "1")
    put(store, *jobs)
    worker = Worker(store)
    pause = LimitPause("stripe", "1", MINUTE, None)
    worker.turn([decide(worker.take(), Ended.SNOOZE, delay_us=SECOND)], JobUpdates(limit_pauses=(pause,)))
    assert states(store, jobs) == "sw", "the pause also applies to the next waiting job"

    bed.advance(2 * MINUTE)
    store.promote(10)
    assert "r" in states(store, jobs)


def test_concurrency_limit_can_be_paused_in_the_transaction_that_finishes_a_job(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(2, "1")
    put(store, *jobs)
    worker = Worker(store)
    pause = LimitPause("stripe", "1", MINUTE, None)
    claim = worker.take()
    store.begin_effects(worker.id).settle(decide(claim, Ended.SUCCESS), JobUpdates(limit_pauses=(pause,)))
    assert states(store, jobs) == "Sw"


def test_consistency_check_frees_a_leaked_concurrency_slot(store: Store, bed: Bed):
    limit(store, concurrency=1)
    first, *jobs = limited_jobs(3)
    put(store, first)
    worker = Worker(store)
    claim = worker.take()
    put(store, *jobs)
    bed.rows(f"update relet.running set flags = 0 where job_id = {bed.literal(first.id)}")
    worker.end(replace(claim, flags=0))
    assert states(store, jobs) == "ww", "a flag that is lost leaves a slot behind"

    found = store.verify_slots(bytes(16), 10)
    assert (found.repaired, found.last) == ((first.id,), first.id)
    assert states(store, jobs) == "rw"
    assert store.verify_slots(found.last or b"", 10).repaired == ()
    assert store.verify_slots(bytes(16), 10).repaired == ()


def test_consistency_check_unblocks_a_waiting_job_whose_limit_has_free_capacity(store: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(3)
    put(store, *jobs)
    assert store.verify_waiting(bytes(16), 10).repaired == (), "it is full"
    limit(store, concurrency=2)
    assert store.verify_waiting(bytes(16), 10).repaired == ()
    bed.rows("update relet.limit_rule set concurrency = 3")
    assert states(store, jobs) == "rrw"

    assert store.verify_waiting(bytes(16), 10).repaired == (jobs[2].id,)
    assert states(store, jobs) == "rrr"


def test_repairing_stuck_jobs_does_not_bypass_concurrency_or_rate_limits(store: Store, bed: Bed):
    limit(store, "rated", rate="1/min")
    limit(store, "paused", concurrency=1)
    store.pause_limit("paused", None, None, "ann")
    jobs = [*limited_jobs(2, name="rated"), *limited_jobs(1, name="paused"), *limited_jobs(1, name="unknown")]
    put(store, *jobs)
    assert store.verify_waiting(bytes(16), 10).repaired == ()
    assert states(store, jobs) == "rwww"


@pytest.mark.parametrize("how", ["replace", "debounce"])
def test_replacing_or_debouncing_a_job_frees_its_concurrency_slot(store: Store, how: Any):
    limit(store, concurrency=1)
    options = Options(gates=(("stripe", "", 1),), unique="x")
    first, second = new(options=options), limited_job()
    put(store, first, second)
    assert states(store, [first, second]) == "rw"

    again = new(options=Options(unique="x"), on_conflict=how, debounce_us=SECOND, delay_us=SECOND)
    put(store, again)
    store.resolve_dependencies(10)

    assert states(store, [first, second]) == ("cr" if how == "replace" else "sr")


def test_child_with_a_concurrency_limit_still_becomes_ready_after_its_parent_is_replaced(store: Store):
    """The second job replaces the parent because it has the same unique key."""
    limit(store, concurrency=1)
    parent = new(options=Options(unique="x"))
    child = limited_job(after=(After(parent.id, ParentEnd.END),))
    put(store, parent, child)
    put(store, new(options=Options(unique="x"), on_conflict="replace"))
    worker = Worker(store)
    worker.end(worker.take())
    assert states(store, [child]) == "r"


@pytest.mark.parametrize("minutes", [(10, 1), (1, 10)])
def test_when_two_jobs_pause_the_same_limit_the_longer_pause_applies(store: Store, bed: Bed, minutes: tuple[int, int]):
    limit(store, concurrency=2)
    jobs = limited_jobs(3, "1")
    put(store, *jobs)
    worker = Worker(store)
    for claim, long in zip(worker.claim(), minutes, strict=True):
        pause = LimitPause("stripe", "1", long * MINUTE, None)
        worker.turn([decide(claim, Ended.SUCCESS)], JobUpdates(limit_pauses=(pause,)))

    for expected in ("SSw", "SSr"):
        bed.advance(6 * MINUTE)
        store.promote(10)
        assert states(store, jobs) == expected
