"""Keyed limits take their locks in an order that avoids deadlocks, and an open transaction blocks no other call."""

from uuid import UUID

import psycopg
import pytest

from relet.clock import MS, SECOND, SystemClock
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.rules.limits.limits import QueueRule
from relet.store.external_tx.transactions import Transactions
from relet.store.port.values import JobUpdates, LimitPause
from tests.store.beds import PostgresBed
from tests.store.helpers import Worker, decide, new, put
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_lock_order import race


@pytest.fixture
def bed(racing_bed: PostgresBed) -> PostgresBed:
    return racing_bed


@pytest.mark.slow
def test_pausing_a_shared_limit_does_not_deadlock_with_finishing_a_job_that_uses_it(bed: PostgresBed):
    store = bed.open()
    for name in "ab":
        store.set_limit(name, QueueRule(5), "ann")
    put(store, new(queue="mine", options=Options(gates=(("b", "", 1),))))
    put(store, new(queue="theirs", options=Options(gates=(("a", "", 1), ("b", "", 1)))))
    workers = [Worker(bed.open(), queues=(queue,)) for queue in ("mine", "theirs")]
    claims = [worker.take() for worker in workers]
    updates = JobUpdates(limit_pauses=(LimitPause("a", "", SECOND, None),))

    def act(place: int, updates: JobUpdates) -> Act:
        settles = [decide(claims[place], Ended.SUCCESS)]
        return lambda store: store.turn(workers[place].id, settles, updates, None)

    race(bed, workers[0].store, act(0, updates), workers[1].store, act(1, JobUpdates()))


@pytest.mark.slow
def test_replacing_and_cancelling_concurrency_limited_jobs_at_once_does_not_deadlock(bed: PostgresBed):
    store = bed.open()
    store.set_limit("a", QueueRule(1), "ann")
    first, second = (new(options=Options(gates=(("a", "", 1),), unique=key)) for key in "xy")
    put(store, first, second)
    again = [new(options=Options(gates=(("a", "", 1),), unique=key), on_conflict="replace") for key in "xy"]
    mine, theirs = bed.open(), bed.open()
    race(bed, mine, lambda store: store.enqueue(again), theirs, lambda store: store.cancel(second.id, "", "ann", 0))


def test_waiting_job_starts_soon_after_another_transaction_unlocks_its_row(bed: PostgresBed):
    store = bed.open()
    store.set_limit("a", QueueRule(1), "ann")
    jobs = [new(options=Options(gates=(("a", "", 1),))) for _ in range(2)]
    put(store, *jobs)
    worker = Worker(store)
    claim = worker.take()
    with psycopg.connect(bed.url) as caller:
        caller.execute("select 1 from relet.waiting where job_id = %s for update", (UUID(bytes=jobs[1].id),))
        worker.end(claim)
        now, due = store.now(), store.next_due()
        assert due is not None
        assert 0 < due - now <= 50 * MS, "otherwise every worker would poll without a pause until the caller commits"
    bed.advance(SECOND)
    store.promote(10)
    assert worker.take().job_id == jobs[1].id


def test_finishing_a_job_is_not_blocked_by_a_lock_on_a_limit_that_it_does_not_use(bed: PostgresBed):
    store, a, b = bed.open(), ("a", "", 1), ("b", "", 1)
    store.set_limit("a", QueueRule(5), "ann")
    store.set_limit("b", QueueRule(1), "ann")
    jobs, worker = [new(options=Options(gates=gates)) for gates in ((b,), (a, b), (b,))], Worker(store)
    put(store, *jobs)
    with psycopg.connect(bed.url) as other:
        other.execute("select 1 from relet.gate where limit_name = 'a' for update")
        assert worker.end(worker.take()) is SettleAnswer.ACCEPTED
        assert worker.claim() == ()
    store.promote(10)
    assert worker.take().job_id == jobs[1].id


def test_uncommitted_enqueue_does_not_block_finishing_a_job_under_the_same_limit(bed: PostgresBed):
    store = bed.open()
    store.set_limit("a", QueueRule(2), "ann")
    gates = Options(gates=(("a", "", 1),))
    runs, replaced = new(options=gates), new(options=Options(gates=gates.gates, unique="x"))
    put(store, runs)
    worker = Worker(store)
    claim = worker.take()
    put(store, replaced)
    again = new(options=Options(gates=gates.gates, unique="x"), on_conflict="replace")
    with psycopg.connect(bed.url) as caller:
        Transactions(bed.url, SystemClock(), bed.open).enqueue(caller, [again])
        assert store.insights.job(again.id) is None
        began = SystemClock().steady()
        assert worker.end(claim) is SettleAnswer.ACCEPTED
        assert SystemClock().steady() - began < SECOND
    store.resolve_dependencies(10)
    store.promote(10)
    assert worker.take().job_id == again.id
