"""Plans: one key of a limit has its own concurrency or rates."""

import pytest

from relet.clock import DAY, SECOND
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_keyed_limits import limit, limited_jobs, states
from tests.store.helpers import Worker, put
from tests.store.invariants import check_invariants


@pytest.fixture(autouse=True)
def _invariants(bed: Bed):  # type: ignore[no-untyped-def]  # a generator
    yield
    check_invariants(bed)


def plan(store: Store, key: str, concurrency: int | None = None, rate: str = "", name: str = "stripe") -> bool:
    return store.set_plan(name, key, QueueRule(concurrency, None, parse_rates(rate) if rate else ()))


def finish(store: Store, count: int) -> None:
    worker = Worker(store)
    for _ in range(count):
        worker.end(worker.take(), Ended.SUCCESS)


def test_larger_plan_admits_the_queued_jobs_of_its_key_only(store: Store):
    limit(store, concurrency=1)
    sevens, eights = limited_jobs(5, "7"), limited_jobs(2, "8")
    put(store, *sevens, *eights)

    assert plan(store, "7", 3)
    assert not plan(store, "7", 3)
    assert (states(store, sevens), states(store, eights)) == ("rrrww", "rw")
    finish(store, 1)
    assert states(store, sevens) == "Srrrw"


def test_smaller_plan_does_not_hand_a_freed_slot_over(store: Store):
    limit(store, concurrency=2)
    jobs = limited_jobs(4, "7")
    put(store, *jobs)
    plan(store, "7", 1)

    finish(store, 1)
    assert states(store, jobs) == "Srww"
    assert store.verify_waiting(b"\0" * 16, 100)[0] == ()
    finish(store, 1)
    assert states(store, jobs) == "SSrw"


@pytest.mark.parametrize(
    ("concurrency", "rate", "expected"), [(3, "", "rrrw"), (1, "", "rwww"), (None, "1/hour", "rwww")]
)
def test_plan_applies_to_jobs_that_are_enqueued_singly(store: Store, concurrency: int | None, rate: str, expected: str):
    limit(store, concurrency=2)
    plan(store, "7", concurrency, rate)
    jobs = limited_jobs(4, "7")
    for job in jobs:
        put(store, job)

    assert states(store, jobs) == expected


def test_rate_of_a_plan_counts_finished_jobs_although_the_limit_has_no_rate(store: Store):
    limit(store, concurrency=1)
    plan(store, "7", rate="2/hour")
    jobs = limited_jobs(3, "7")
    put(store, *jobs)

    finish(store, 2)

    assert states(store, jobs) == "SSw"


@pytest.mark.parametrize(("before", "after"), [("2/min", "3/hour"), ("2/hour", "3/min")])
def test_recent_usage_counts_in_the_window_of_a_new_plan(store: Store, before: str, after: str):
    limit(store, rate=before)
    jobs = limited_jobs(5, "7")
    put(store, *jobs)
    finish(store, 2)

    plan(store, "7", rate=after)
    assert states(store, jobs) == "SSrww"
    finish(store, 1)
    plan(store, "7")
    assert [key.used for key in store.insights.limit_keys("stripe")] == [(3,)]


def test_usage_before_the_window_of_a_new_plan_does_not_count(store: Store, bed: Bed):
    limit(store, rate="2/hour")
    jobs = limited_jobs(5, "7")
    put(store, *jobs)
    finish(store, 2)
    bed.advance(200 * SECOND)

    plan(store, "7", rate="2/min")

    assert states(store, jobs) == "SSrrw"


def test_plan_outlives_its_idle_key_a_new_declaration_and_a_reset(store: Store, bed: Bed):
    store.declare_limits({"stripe": QueueRule(1)}, "app")
    plan(store, "7", 3)
    put(store, *limited_jobs(1, "7"))
    finish(store, 1)
    bed.advance(DAY)
    store.prune(DAY, DAY, 100)
    assert bed.rows("select key from relet.gate") == []
    store.forget_limit("stripe", "ann")
    store.declare_limits({"stripe": QueueRule(2, None, parse_rates("9/s"))}, "app")

    (key,) = store.insights.limit_keys("stripe")
    assert (key.key, str(key.plan), str(key.rule)) == ("7", "3 at once", "3 at once, 9/s")


def test_erasing_a_customer_leaves_other_limits_and_keys_in_use(store: Store, bed: Bed):
    for name in ("busy", "stripe", "orders"):
        limit(store, name, rate="5/hour")
        plan(store, "7", 2, name=name)
    plan(store, "8", 2)
    store.declare_customer_limits({"busy": True, "stripe": True, "orders": False})
    put(store, *limited_jobs(1, "7"))
    finish(store, 1)
    store.pause_limit("stripe", "7", store.now() + DAY, "ann")
    put(store, *limited_jobs(1, "7", name="busy"))

    assert store.erase_limit_keys("7") == (1, ("busy",), ("orders",))
    assert store.erase_limit_keys("7") == (0, ("busy",), ("orders",))
    plans = bed.rows("select limit_name, key from relet.limit_plan order by 1")
    assert plans == [("busy", "7"), ("orders", "7"), ("stripe", "8")]
    assert bed.rows("select limit_name from relet.gate union select limit_name from relet.tally") == [("busy",)]


def test_requests_of_a_job_replace_its_start_and_keep_to_the_plan(store: Store):
    limit(store, rate="1/hour")
    plan(store, "7", rate="2/hour")
    put(store, *limited_jobs(1, "7"))
    claim = Worker(store).take()

    waits = [store.take_units([(claim.job_id, claim.epoch)], ("stripe", "7"), 1) for _ in range(3)]

    assert waits[:2] == [0, 0]
    assert waits[2] > 3600 * SECOND
