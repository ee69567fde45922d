"""Keyed limits: which jobs are admitted, which jobs wait, and which job is admitted when a slot becomes free."""

from random import Random
from typing import Any

import pytest

from relet.clock import DAY, SECOND
from relet.errors import UsageError
from relet.job.job import After, NewJob, Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.rules.why.jobs import explain
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, LimitPause
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import Worker, decide, ids, new, put
from tests.store.invariants import check_invariants
from tests.support.purge import purge_queue

MINUTE = 60 * SECOND


def limit(store: Store, name: str = "stripe", **fields: Any) -> QueueRule:
    if "rate" in fields:
        fields["rates"] = parse_rates(fields.pop("rate"))
    return store.set_limit(name, QueueRule(**fields), "ann")


def limited_job(
    key: str = "", *more: tuple[str, str, int], name: str = "stripe", units: int = 1, **fields: Any
) -> NewJob:
    return new(options=Options(gates=((name, key, units), *more)), **fields)


def limited_jobs(count: int, key: str = "", **fields: Any) -> list[NewJob]:
    return [limited_job(key, **fields) for _ in range(count)]


def states(store: Store, jobs: list[NewJob]) -> str:
    """Return one letter for each job's state: w(aiting), s(cheduled), r(eady), R(unning), S(ucceeded), c(ancelled),
    d(ead).
    """
    letters = {State.RUNNING: "R", State.SUCCEEDED: "S"}
    return "".join(letters.get(state, state.value[0]) for state in (state_of(store, job.id) for job in jobs))


@pytest.fixture(autouse=True)
def _invariants(bed: Bed):  # type: ignore[no-untyped-def]  # a generator
    yield
    check_invariants(bed)


def test_jobs_beyond_the_concurrency_limit_wait_while_the_others_are_ready(store: Store):
    limit(store, concurrency=2)
    jobs = limited_jobs(5)
    put(store, *jobs)

    assert states(store, jobs) == "rrwww"


def test_per_key_concurrency_limit_is_counted_separately_for_each_key(store: Store):
    limit(store, concurrency=1)
    ones, twos = limited_jobs(2, "1"), limited_jobs(2, "2")
    put(store, *ones, *twos)

    assert (states(store, ones), states(store, twos)) == ("rw", "rw")


def test_jobs_that_use_an_undefined_limit_wait_until_it_is_defined(store: Store):
    jobs = limited_jobs(3)
    put(store, *jobs)
    assert states(store, jobs) == "www", "jobs must wait until a worker declares the limit"

    store.declare_limits({"stripe": QueueRule(2)}, "app")
    assert states(store, jobs) == "rrw"


def test_removing_a_concurrency_limit_unblocks_the_waiting_jobs(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    assert store.forget_limit("stripe", "ann")
    assert not store.forget_limit("stripe", "ann")
    assert states(store, jobs) == "rr"
    assert store.declare_limits({"stripe": QueueRule(1)}, "app") == 1
    late = limited_jobs(1)
    put(store, *late)
    assert states(store, late) == "w"


def test_shared_limit_applies_across_queues_and_tasks(store: Store):
    limit(store, concurrency=1)
    jobs = [limited_job(queue="a", task="x"), limited_job(queue="b", task="y")]
    put(store, *jobs)
    assert states(store, jobs) == "rw"


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.FAILURE, Ended.SNOOZE, Ended.REJECT, Ended.CANCEL])
def test_concurrency_slot_goes_to_the_next_job_however_a_run_ends(store: Store, ended: Ended):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    worker = Worker(store)

    worker.end(worker.take(), ended, delay_us=SECOND)

    assert states(store, jobs)[1] == "r"


def test_job_keeps_its_concurrency_slot_when_its_worker_requeues_it(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)
    assert states(store, jobs) == "rw"


def test_a_concurrency_slot_is_not_lost_when_the_worker_using_it_dies(store: Store, other: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    dying, living = Worker(store, lease_us=SECOND), Worker(other)
    dying.take()
    bed.advance(2 * SECOND)
    living.renew()

    other.reclaim_expired()

    assert states(store, jobs) == "rw", "the reclaimed job keeps its slot"
    claims = [living.take()]
    living.end(claims[0])
    assert states(store, jobs) == "Sr"


def test_poison_job_frees_its_concurrency_slot_when_it_becomes_a_dead_letter(store: Store, other: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    for _ in range(12):
        if state_of(store, jobs[0].id) is State.DEAD:
            break
        dying = Worker(store, lease_us=SECOND)
        dying.claim(1)
        bed.advance(2 * SECOND)
        other.reclaim_expired()
        bed.advance(DAY)
        other.promote(10)
    assert states(store, jobs) == "dr"


def test_job_frees_its_concurrency_slot_while_it_waits_for_a_retry(store: Store, bed: Bed):
    """When the retry is due, the job waits for a slot again."""
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    worker = Worker(store)
    worker.fail(worker.take())
    assert states(store, jobs) == "sr"

    bed.advance(11 * SECOND)
    store.promote(10)
    assert states(store, jobs) == "wr"

    worker.end(worker.take())
    assert states(store, jobs) == "rS"


def test_a_delayed_job_does_not_take_a_concurrency_slot_before_it_is_due(store: Store, bed: Bed):
    limit(store, concurrency=1)
    late, first = limited_job(delay_us=MINUTE), limited_job()
    put(store, late)
    assert states(store, [late]) == "s"
    put(store, first)

    bed.advance(MINUTE)
    assert store.next_due() is not None
    store.promote(10)
    assert states(store, [late, first]) == "wr"


def test_a_child_job_does_not_take_a_concurrency_slot_before_its_parent_finishes(store: Store):
    limit(store, concurrency=1)
    parent, holder = new(), limited_job(task="other")
    child = limited_job(after=(After(parent.id),))
    put(store, parent, holder, child)
    assert states(store, [child, holder]) == "wr"
    worker = Worker(store)

    worker.end(worker.take())
    assert states(store, [child]) == "w"
    assert store.insights.job(child.id) is not None

    holders = Worker(store, tasks=("other",))
    holders.end(holders.take())
    assert states(store, [child]) == "r"


def test_job_with_a_failed_dependency_does_not_occupy_a_concurrency_slot(store: Store):
    limit(store, concurrency=1)
    parent = new()
    child, last = limited_job(after=(After(parent.id),)), limited_job(task="other")
    put(store, parent, child, last)
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, [child, last]) == "cr"


@pytest.mark.parametrize("place", ["line", "ready", "running"])
def test_cancelled_job_no_longer_counts_against_its_concurrency_limit(store: Store, place: str):
    limit(store, concurrency=1)
    jobs = limited_jobs(3)
    put(store, *jobs)
    worker = Worker(store)
    if place == "line":
        store.cancel(jobs[1].id, "", "ann", 0)
        worker.end(worker.take())
        assert states(store, jobs) == "Scr"
    elif place == "ready":
        store.cancel(jobs[0].id, "", "ann", 0)
        assert states(store, jobs) == "crw"
    else:
        claim = worker.take()
        store.cancel(jobs[0].id, "", "ann", 0)
        worker.end(claim, Ended.CANCEL)
        assert states(store, jobs) == "crw"


def test_purging_a_queue_frees_the_concurrency_slots_of_its_jobs(store: Store):
    limit(store, concurrency=2)
    put(store, *limited_jobs(5))
    assert purge_queue(store, "default", "ann", 100) == 5
    after = limited_jobs(2)
    put(store, *after)
    assert states(store, after) == "rr"


def test_a_dead_job_that_is_retried_must_wait_for_a_concurrency_slot_again(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, jobs) == "dr"

    store.retry_dead(jobs[0].id, None, "ann")
    assert states(store, jobs) == "wr"
    worker.end(worker.take())
    assert states(store, jobs) == "rS"


def test_waiting_jobs_get_a_free_concurrency_slot_in_order_of_priority(store: Store, bed: Bed):
    limit(store, concurrency=1)
    first, low, high = limited_job(), limited_job(priority=-1), limited_job(priority=1)
    for job in (first, low, high):
        put(store, job)
        bed.advance(1000)
    worker = Worker(store, queues=("default",))
    order: list[bytes] = []
    for _ in range(3):
        claim = worker.claim(1, ranks=(-1, 0, 1))[0]
        order.append(claim.job_id)
        worker.end(claim)
    assert order == [first.id, high.id, low.id]


def run_one_by_one(store: Store, count: int) -> list[bytes]:
    worker = Worker(store)
    order: list[bytes] = []
    for _ in range(count):
        claim = worker.take()
        order.append(claim.job_id)
        worker.end(claim)
    return order


def test_urgent_job_goes_before_a_backlog_of_any_age(store: Store, bed: Bed):
    limit(store, concurrency=1)
    put(store, *(backlog := limited_jobs(3)))
    bed.advance(30 * DAY)
    put(store, urgent := limited_job(priority=2))

    assert run_one_by_one(store, 3) == [backlog[0].id, urgent.id, backlog[1].id]


def test_every_sixteenth_start_goes_to_the_longest_waiting_job_of_a_lower_priority(store: Store, bed: Bed):
    limit(store, concurrency=1)
    put(store, *limited_jobs(50, priority=3))
    lower = []
    for priority in (1, 0, 2):
        bed.advance(SECOND)
        lower += put(store, limited_job(priority=priority))
    order = run_one_by_one(store, 53)

    assert [order.index(job_id) for job_id in lower] == [16, 31, 47], "the first of them overtakes the second too"


def test_lower_priority_gets_its_share_of_a_rate_that_admits_many_jobs_at_once(store: Store, bed: Bed):
    limit(store, rate="60/min")
    store.pause_limit("stripe", None, None, "ann")
    put(store, *limited_jobs(130, priority=3), *(low := limited_jobs(9, priority=0)))
    store.resume_limit("stripe", None, "ann")
    worker = Worker(store, lease_us=DAY)
    worker.settle(*(decide(claim, Ended.SUCCESS) for claim in worker.claim(100)))
    bed.advance(2 * MINUTE)
    store.promote(100)

    assert states(store, low) == "rrrrwwwww"


def test_new_job_does_not_overtake_jobs_that_are_waiting_for_the_same_limit(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    worker = Worker(store)
    limit(store, concurrency=1)
    worker.end(worker.take())
    late = limited_job()
    put(store, late)
    assert states(store, [*jobs, late]) == "Srw"


def test_job_that_needs_two_concurrency_slots_takes_both_or_neither(store: Store):
    limit(store, "a", concurrency=1)
    limit(store, "b", concurrency=1)
    holds_b = new(options=Options(gates=(("b", "", 1),)))
    both = new(options=Options(gates=(("a", "", 1), ("b", "", 1))))
    wants_a = new(options=Options(gates=(("a", "", 1),)))
    put(store, holds_b)
    put(store, both)
    put(store, wants_a)
    assert states(store, [holds_b, both, wants_a]) == "rwr", "a job that waits for b holds no slot of a"

    worker = Worker(store)
    worker.end(worker.take())
    assert states(store, [both]) == "w"
    worker.end(worker.take())
    assert states(store, [both]) == "r"


def test_rate_limit_caps_the_number_of_job_starts_per_time_window(store: Store, bed: Bed):
    limit(store, rate="3/min")
    jobs = limited_jobs(7)
    put(store, *jobs)
    assert states(store, jobs) == "rrrwwww"
    worker = Worker(store)
    for claim in worker.claim():
        worker.end(claim)
    assert states(store, jobs) == "SSSwwww", "the window is used up"

    due = store.next_due()
    assert due is not None
    bed.advance(due - store.now())
    store.promote(10)
    assert states(store, jobs) == "SSSrrrw"


def test_rate_limit_also_counts_jobs_that_are_waiting_for_a_worker(store: Store, bed: Bed):
    limit(store, rate="2/min")
    jobs = limited_jobs(4)
    put(store, *jobs)
    bed.advance(10 * MINUTE)
    store.promote(10)
    assert states(store, jobs) == "rrww", "or four could start in one minute"


def test_a_job_can_count_as_several_units_against_a_rate_limit(store: Store, bed: Bed):
    limit(store, rate="10/min")
    jobs = [limited_job(units=6), limited_job(units=4), limited_job(units=1)]
    put(store, *jobs)
    assert states(store, jobs) == "rrw"


def test_job_that_costs_more_than_the_whole_rate_limit_can_still_run(store: Store):
    """It uses up the limit, so the next job waits."""
    limit(store, rate="10/min")
    jobs = [limited_job(units=500), limited_job(units=1)]
    put(store, *jobs)
    assert states(store, jobs) == "rw"


def test_freed_concurrency_slots_go_to_the_oldest_jobs_waiting_for_them(store: Store, bed: Bed):
    limit(store, concurrency=2)
    ones, twos, worker = limited_jobs(5, 'é"\\'), limited_jobs(3, "2"), Worker(store)
    put(store, *ones, *twos)
    worker.settle(*[decide(claim, Ended.SUCCESS) for claim in worker.claim()])

    assert (states(store, ones), states(store, twos)) == ("SSrrw", "SSr")
    assert [job_id for job_id in ids(worker.claim()) if job_id != twos[2].id] == [job.id for job in ones[2:4]]
    assert len(bed.rows("select job_id from relet.slot")) == 3


@pytest.mark.parametrize(("units", "after"), [(1, "SSSw"), (2, "SSww")])
def test_job_waits_for_the_rate_limit_even_if_a_concurrency_slot_is_free(
    store: Store, bed: Bed, units: int, after: str
):
    limit(store, concurrency=1, rate="3/min")
    jobs, worker = [limited_job(), limited_job(units=units), limited_job(), limited_job()], Worker(store)
    put(store, *jobs)
    while claims := worker.claim():
        worker.end(claims[0])
    assert states(store, jobs) == after

    bed.advance(2 * MINUTE)
    store.promote(10)
    assert states(store, jobs) == after.replace("w", "r", 1)


@pytest.mark.parametrize("key", ["", None])
def test_pausing_a_concurrency_limit_keeps_the_next_job_waiting(store: Store, key: str | None):
    """The running job finishes and frees its slot during the pause."""
    limit(store, concurrency=1)
    jobs, worker = limited_jobs(2), Worker(store)
    put(store, *jobs)
    store.pause_limit("stripe", key, None, "ann")
    worker.end(worker.take())

    assert states(store, jobs) == "Sw"


def test_job_blocked_by_one_limit_takes_no_capacity_from_another_limit(store: Store):
    limit(store, concurrency=1)
    limit(store, "tax", concurrency=1)
    jobs, worker = (
        [limited_job(), limited_job(name="tax", queue="other"), limited_job("", ("tax", "", 1)), limited_job()],
        Worker(store),
    )
    put(store, *jobs)
    worker.end(worker.take())

    assert states(store, jobs) == "Srwr"


def test_raising_a_limit_makes_waiting_jobs_ready_immediately(store: Store):
    limit(store, concurrency=1)
    jobs = limited_jobs(4)
    put(store, *jobs)
    limit(store, concurrency=3)
    assert states(store, jobs) == "rrrw"
    limit(store)
    assert states(store, jobs) == "rrrr"


def test_lowered_concurrency_limit_blocks_waiting_jobs_until_enough_jobs_finish(store: Store):
    limit(store, concurrency=3)
    jobs = limited_jobs(4)
    put(store, *jobs)
    limit(store, concurrency=1)
    worker = Worker(store)
    claims = worker.claim()
    worker.settle(*[decide(claim, Ended.SUCCESS) for claim in claims[:2]])
    assert states(store, jobs)[3] == "w"
    worker.end(claims[2])
    assert states(store, jobs)[3] == "r"


def test_concurrency_limit_can_be_paused_for_a_single_customer(store: Store, bed: Bed):
    limit(store, concurrency=5)
    assert store.pause_limit("stripe", "1", store.now() + MINUTE, "ann")
    ones, twos = limited_jobs(2, "1"), limited_jobs(2, "2")
    put(store, *ones, *twos)
    assert (states(store, ones), states(store, twos)) == ("ww", "rr")

    bed.advance(MINUTE)
    store.promote(10)
    assert states(store, ones) == "rr"


def test_the_reason_for_pausing_a_limit_is_shown_until_the_limit_is_resumed(store: Store, bed: Bed):
    limit(store, concurrency=5)
    store.pause_limit("stripe", "1", store.now() + MINUTE, "ann", "their key has expired")
    (job,) = limited_jobs(1, "1")
    put(store, job)

    def why() -> str:
        standing = store.insights.why(job.id)
        assert standing is not None
        return " ".join(explain(standing))

    assert [row.pause_reason for row in store.insights.limit_keys("stripe")] == ["their key has expired"]
    assert "(their key has expired)" in why()
    store.pause_limit("stripe", None, None, "ann", "stripe is down")
    assert [row.pause_reason for row in store.insights.limits()] == ["stripe is down"]
    assert "until it is resumed (stripe is down)" in why()
    store.resume_limit("stripe", None, "ann")
    store.resume_limit("stripe", "1", "ann")
    assert [row.pause_reason for row in store.insights.limit_keys("stripe")] == [""]


def test_jobs_under_a_paused_concurrency_limit_wait_until_it_is_resumed(store: Store):
    limit(store, concurrency=5)
    assert store.pause_limit("stripe", None, None, "ann")
    jobs = limited_jobs(2, "1")
    put(store, *jobs)
    assert states(store, jobs) == "ww"
    assert store.resume_limit("stripe", None, "ann")
    assert states(store, jobs) == "rr"
    assert not store.resume_limit("stripe", None, "ann")
    assert not store.pause_limit("unknown", None, None, "ann")


def test_a_running_job_can_pause_later_jobs_that_share_its_limit_key(store: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(2, "1")
    put(store, *jobs)
    worker = Worker(store)
    claim = worker.take()
    notes = JobUpdates(limit_pauses=(LimitPause("stripe", "1", MINUTE, None),))
    worker.turn([decide(claim, Ended.SUCCESS)], notes)
    late = limited_job("1")
    put(store, late)
    assert states(store, [jobs[1], late]) == "ww"
    bed.advance(2 * MINUTE)
    store.promote(10)
    assert states(store, [jobs[1], late]) == "rw"


def test_operator_limit_overrides_limit_declared_in_code(store: Store):
    assert store.declare_limits({"stripe": QueueRule(2)}, "app") == 1
    assert store.declare_limits({"stripe": QueueRule(2)}, "app") == 0
    limit(store, concurrency=9)
    assert store.declare_limits({"stripe": QueueRule(3)}, "app") == 0
    (found,) = store.insights.limits()
    assert (found.name, found.rule.concurrency, found.origin, found.changed_by) == ("stripe", 9, "person", "ann")


def test_limit_reports_how_many_jobs_it_has_let_through_and_how_many_are_waiting(store: Store):
    limit(store, concurrency=2, rate="3/min")
    put(store, *limited_jobs(4, "1"), *limited_jobs(1, "2"))
    (found,) = store.insights.limits()
    assert (found.keys, found.passed, found.waiting) == (2, 3, 2)
    one, two = store.insights.limit_keys("stripe")
    assert (one.key, one.passed, one.waiting, one.used) == ("1", 2, 2, (2,))
    assert (two.key, two.passed, two.waiting, two.used) == ("2", 1, 0, (1,))


def test_cleanup_deletes_the_counters_of_limit_keys_that_no_job_uses(store: Store, bed: Bed):
    limit(store, concurrency=1, rate="5/min")
    jobs = [*limited_jobs(1, "1"), *limited_jobs(2, "2")]
    put(store, *jobs)
    worker = Worker(store)
    for claim in worker.claim():
        worker.end(claim)
    assert [row.key for row in store.insights.limit_keys("stripe")] == ["1", "2"]
    bed.advance(10 * MINUTE)

    store.prune(DAY, DAY, 100)

    assert [row.key for row in store.insights.limit_keys("stripe")] == ["2"]
    assert bed.rows("select * from relet.tally where key = '1'") == []


def test_enqueuing_the_same_job_twice_takes_only_one_concurrency_slot(store: Store):
    limit(store, concurrency=1)
    job = limited_job()
    put(store, job)
    put(store, job)
    assert states(store, [job]) == "r"
    assert store.insights.limits()[0].passed == 1


@pytest.mark.parametrize("seed", range(8))
def test_random_workload_never_exceeds_a_limit_or_starves_a_job(store: Store, other: Store, bed: Bed, seed: int):
    dice = Random(seed)
    limit(store, "a", concurrency=2)
    limit(store, "b", concurrency=1, rate="20/min")
    kinds = [(("a", "", 1),), (("b", "x", 1),), (("a", "", 1), ("b", "x", 2))]
    jobs = [new(options=Options(gates=dice.choice(kinds), max_attempts=2)) for _ in range(14)]
    workers, running = [Worker(store), Worker(other)], list[tuple[Worker, Any]]()
    for job in jobs:
        put(dice.choice([store, other]), job)
        worker = dice.choice(workers)
        running += [(worker, claim) for claim in worker.claim(dice.randint(1, 3))]
        if running and dice.random() < 0.6:
            worker, claim = running.pop(dice.randrange(len(running)))
            worker.end(claim, dice.choice([Ended.SUCCESS, Ended.FAILURE, Ended.RELEASE, Ended.SNOOZE]), delay_us=SECOND)
        if dice.random() < 0.2:
            store.cancel(dice.choice(jobs).id, "", "ann", 0)
        passed = bed.rows("select limit_name, count(*) from relet.slot group by limit_name")
        assert all(count <= {"a": 2, "b": 1}[name] for name, count in passed)
        check_invariants(bed)
    for worker, claim in running:
        worker.end(claim)
    for _ in range(100):
        if not any(
            state_of(store, job.id).value in ("waiting", "scheduled", "ready")
            for job in jobs
            if store.insights.job(job.id)
        ):
            break
        bed.advance(15 * SECOND)
        for worker in workers:
            worker.renew()
            worker.store.promote(10)
            for claim in worker.claim():
                worker.end(claim)
    else:
        pytest.fail(f"some wait for ever: {states(store, jobs)}")


def test_a_worker_claims_no_more_jobs_than_the_shared_concurrency_limit_allows(store: Store):
    limit(store, concurrency=3)
    jobs = limited_jobs(5)
    put(store, *jobs)
    assert ids(Worker(store).claim()) == [job.id for job in jobs[:3]]


def test_job_keeps_its_tenant_after_being_blocked_by_a_concurrency_limit(store: Store, bed: Bed):
    limit(store, concurrency=1)
    options = Options(gates=(("stripe", "", 1),), fair="acme", max_attempts=2)
    jobs = [new(options=options) for _ in range(3)]
    put(store, *jobs)
    assert states(store, jobs) == "rww"
    assert bed.rows("select tenant from relet.ready") == [("acme",)]
    worker = Worker(store)

    worker.fail(worker.take())
    assert states(store, jobs) == "srw"
    worker.bury(worker.take())
    assert states(store, jobs) == "sdr"
    assert store.retry_dead(jobs[1].id, None, "ann")
    bed.advance(11 * SECOND)
    store.promote(10)
    assert states(store, jobs) == "wwr"
    for _ in range(3):
        assert bed.rows("select tenant from relet.ready") == [("acme",)]
        worker.end(worker.take())
    assert states(store, jobs) == "SSS"


def test_setting_a_shared_limit_cannot_overwrite_a_queue_limit(store: Store):
    store.limit_queue("default", QueueRule(3), "ann")
    with pytest.raises(UsageError, match="relet queues limit"):
        store.set_limit("queue:default", QueueRule(9), "bob")
    assert store.insights.limits() == []
    (queue,) = store.insights.queues()
    assert queue.limit is not None
    assert queue.limit.rule == QueueRule(3)


@pytest.mark.parametrize("rate", ["1/s", "1/4s", "1/min"])
def test_pruning_keeps_the_recent_usage_of_an_idle_key(store: Store, rate: str):
    limit(store, rate=rate)
    jobs = limited_jobs(2, "7")
    put(store, jobs[0])
    worker = Worker(store)
    worker.end(worker.take(), Ended.SUCCESS)

    store.prune(DAY, DAY, 100)
    put(store, jobs[1])

    assert states(store, jobs) == "Sw"
