"""Fair shares: the tenants of a queue are served in proportion to their weights, regardless of arrival order and
backlog.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

import pytest

from relet.clock import SECOND
from relet.job.job import After, NewJob, Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import Worker, new, news, put
from tests.store.invariants import check_invariants


def tenant_jobs(tenant: str, count: int = 1, **fields: Any) -> list[NewJob]:
    """Build jobs for a tenant."""
    return news(count, options=Options(fair=tenant), **fields)


def served(worker: Worker, tenants: Sequence[Iterable[NewJob]], limit: int = 1000, names: str = "abcdefgh") -> str:
    """Claim jobs and return their order as a string, with one letter for each job's tenant."""
    letter = {job.id: names[n] for n, jobs in enumerate(tenants) for job in jobs}
    return "".join(letter[claim.job_id] for claim in worker.claim(limit))


def test_jobs_of_two_tenants_are_claimed_alternately(store: Store):
    a, b = tenant_jobs("a", 5), tenant_jobs("b", 3)
    put(store, *a)
    put(store, *b)
    order = served(Worker(store), (a, b))
    assert (sorted(order[:2]), sorted(order[2:4]), sorted(order[4:6]), order[6:]) == (list("ab"),) * 3 + ("aa",)


def test_jobs_of_same_tenant_keep_their_order(store: Store):
    a, b = tenant_jobs("a", 20), tenant_jobs("b", 20)
    put(store, *a[:10], *b[:10])
    put(store, *b[10:], *a[10:])
    claimed = [claim.job_id for claim in Worker(store).claim(40)]
    for jobs in (a, b):
        ids = {job.id for job in jobs}
        assert [job_id for job_id in claimed if job_id in ids] == [job.id for job in jobs]


def test_new_tenant_does_not_wait_behind_backlog_of_another(store: Store):
    a, b = tenant_jobs("a", 500), tenant_jobs("b")
    put(store, *a)
    put(store, *b)
    assert "b" in served(Worker(store), (a, b), 2)


def test_jobs_of_tenants_are_claimed_in_proportion_to_the_tenant_weights(store: Store):
    store.set_weight("default", "a", 3, "ann")
    a, b = tenant_jobs("a", 300), tenant_jobs("b", 300)
    put(store, *b)
    put(store, *a)
    order = served(Worker(store), (a, b), 100)
    assert abs(order.count("a") - 75) <= 1


def test_tenant_still_gets_an_equal_share_after_having_the_queue_to_itself(store: Store):
    worker = Worker(store)
    a, b = tenant_jobs("a", 400), tenant_jobs("b", 100)
    put(store, *a[:300])
    assert served(worker, (a,), 250) == "a" * 250
    put(store, *b)
    put(store, *a[300:])
    order = served(worker, (a, b), 100)
    assert abs(order.count("a") - 50) <= 1


def test_tenant_gets_no_extra_share_for_the_time_it_was_idle(store: Store):
    worker = Worker(store)
    a, b = tenant_jobs("a", 500), tenant_jobs("b", 101)
    put(store, *a, *b[:1])
    served(worker, (a, b), 250)
    put(store, *b[1:])
    order = served(worker, (a, b), 100)
    assert abs(order.count("b") - 50) <= 1


def test_fair_scheduling_treats_all_jobs_without_a_tenant_as_one_tenant(store: Store):
    a, plain = tenant_jobs("a", 50), news(50)
    put(store, *a)
    put(store, *plain)
    order = served(Worker(store), (a, plain), 40)
    assert abs(order.count("a") - 20) <= 1


@pytest.mark.slow
def test_fair_scheduling_does_not_count_cancelled_jobs_against_a_tenant(store: Store):
    a, b = tenant_jobs("a", 400), tenant_jobs("b", 100)
    put(store, *a[:300])
    put(store, *b)
    for job in a[1:300]:
        store.cancel(job.id, "", "ann", 0)
    put(store, *a[300:])
    order = served(Worker(store), (a, b), 20)
    assert abs(order.count("a") - 10) <= 1


def test_retries_count_toward_their_tenants_fair_share_like_new_jobs(store: Store, bed: Bed):
    worker = Worker(store)
    a, b = tenant_jobs("a", 20), tenant_jobs("b", 40)
    put(store, *a)
    for claim in worker.claim(20):
        worker.fail(claim)
    put(store, *b)
    bed.advance(11 * SECOND)
    assert sum(count for _, count in store.promote(100)) == 20
    order = served(worker, (a, b), 20)
    assert abs(order.count("a") - 10) <= 1


def test_delayed_jobs_are_scheduled_fairly_among_tenants_once_they_are_due(store: Store, bed: Bed):
    worker = Worker(store)
    a, b, plain = tenant_jobs("a", 20, delay_us=SECOND), tenant_jobs("b", 40), news(20, delay_us=SECOND)
    put(store, *b, *a)
    put(store, *plain)
    bed.advance(2 * SECOND)
    store.promote(100)
    assert Counter(served(worker, (a, b, plain), 30)) == {"a": 10, "b": 10, "c": 10}


def test_tenants_still_take_turns_when_their_jobs_have_dependencies(store: Store):
    worker = Worker(store)
    (parent,) = news(1)
    a = [new(options=Options(fair="a"), after=(After(parent.id),)) for _ in range(10)]
    b = tenant_jobs("b", 40)
    put(store, parent, *a)
    claim = worker.take()
    put(store, *b)
    worker.end(claim)
    order = served(worker, (a, b), 10)
    assert abs(order.count("a") - 5) <= 1


def test_retried_dead_letters_share_the_queue_fairly_with_other_tenants(store: Store):
    worker = Worker(store)
    a, b = tenant_jobs("a", 10), tenant_jobs("b", 40)
    put(store, *a)
    for claim in worker.claim(10):
        worker.bury(claim)
    put(store, *b)
    for job in a:
        assert store.retry_dead(job.id, None, "ann")
    order = served(worker, (a, b), 10)
    assert abs(order.count("a") - 5) <= 1


def test_job_handed_back_by_its_worker_returns_to_the_front_of_the_queue(store: Store):
    worker = Worker(store)
    a, b = tenant_jobs("a", 3), tenant_jobs("b", 3)
    put(store, *a, *b)
    claim = worker.take()
    worker.end(claim, Ended.RELEASE)
    assert worker.take().job_id == claim.job_id


def test_job_with_tenant_finishes_normally(store: Store):
    worker = Worker(store)
    (job,) = tenant_jobs("a")
    put(store, job)
    worker.end(worker.take())
    assert store.insights.job(job.id).state is State.SUCCEEDED  # type: ignore[union-attr]  # it is there


@pytest.mark.parametrize("conflict", ["existing", "replace"])
def test_jobs_with_unique_keys_count_toward_their_tenants_fair_share(store: Store, conflict: str):
    a = [new(options=Options(fair="a", unique=f"k{n}"), on_conflict=conflict) for n in range(20)]
    b = tenant_jobs("b", 20)
    put(store, *a)
    put(store, *b)
    assert put(store, new(options=Options(fair="a", unique="k3"), on_conflict="existing")) == [a[3].id]
    order = served(Worker(store), (a, b), 20)
    assert abs(order.count("a") - 10) <= 1


def test_enqueueing_the_same_jobs_of_a_tenant_again_creates_no_duplicates(store: Store):
    a = tenant_jobs("a", 5)
    for _ in range(3):
        put(store, *a)
    worker = Worker(store)
    assert served(worker, (a,), 5) == "aaaaa"
    put(store, *a)
    assert worker.claim() == ()


def test_each_tenant_gets_one_job_started_before_any_gets_a_second(store: Store):
    jobs = [job for n in range(300) for job in tenant_jobs(f"t{n}", 2)]
    put(store, *jobs)
    first = {claim.job_id for claim in Worker(store).claim(300)}
    assert first == {job.id for job in jobs[::2]}


def test_higher_priority_jobs_run_first_and_tenants_share_fairly_within_each_priority(store: Store):
    a, b, urgent = tenant_jobs("a", 20), tenant_jobs("b", 20), tenant_jobs("a", 2, priority=2)
    put(store, *a)
    put(store, *b, *urgent)
    order = served(Worker(store), (a, b, urgent), 12)
    assert order[:2] == "cc"
    assert abs(order.count("a") - 5) <= 1


def test_cleanup_turns_off_fair_scheduling_when_all_tenants_are_idle(store: Store, bed: Bed):
    worker = Worker(store)
    put(store, *tenant_jobs("a", 3))
    worker.claim()
    store.prune(10**15, 10**15, 10)
    assert bed.rows("select fair from relet.queue") == [(1,)]
    bed.advance(7200 * SECOND)
    worker.renew()
    store.prune(10**15, 10**15, 10)
    assert bed.rows("select fair from relet.queue") == [(0,)]
    assert bed.rows("select count(*) from relet.share") == [(0,)]
    plain = news(3)
    put(store, *plain)
    assert bed.rows("select count(*) from relet.ready where tenant is not null") == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("held", ["parent", "limit", "due"])
def test_fair_scheduling_also_covers_jobs_that_were_waiting_before_it_was_turned_on(store: Store, bed: Bed, held: str):
    worker = Worker(store, tasks=("t", "parent"))
    parent = new("parent", queue="other")
    store.set_limit("stripe", QueueRule(1), "ann")
    kinds = {
        "parent": lambda: new(after=(After(parent.id),)),
        "limit": lambda: new(options=Options(gates=(("stripe", "", 1),))),
        "due": lambda: new(delay_us=SECOND),
    }
    put(store, parent, new("holder", queue="other", options=Options(gates=(("stripe", "", 1),))))
    old = [kinds[held]() for _ in range(3)]
    put(store, *old)
    put(store, *[new(options=Options(fair=tenant)) for tenant in "ab" for _ in range(3)])

    other = Worker(store, queues=("other",), tasks=("parent", "holder"))
    for claim in other.claim():
        other.end(claim)
    bed.advance(2 * SECOND)
    store.promote(10)
    assert bed.rows("select count(*) from relet.ready where queue = 'default' and tenant is null") == [(0,)]
    for _ in range(30):
        for claim in worker.claim(3):
            worker.end(claim)
    assert all(state_of(store, job.id) is State.SUCCEEDED for job in old)
    check_invariants(bed)
