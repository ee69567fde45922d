"""Store methods take their locks in a consistent order, so PostgreSQL never has to break a deadlock between them."""

from itertools import count
from uuid import UUID

import psycopg
import pytest

from relet.job.job import After, NewBatch, Options
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.beds import PostgresBed
from tests.store.helpers import IDS, Worker, decide, new, news, put
from tests.store.interleavings.stepping import Act, Interruption, Stepper, interleave


@pytest.fixture
def bed(racing_bed: PostgresBed) -> PostgresBed:
    return racing_bed


def race(bed: PostgresBed, mine: Store, my_act: Act, theirs: Store, their_act: Act) -> None:
    """Save the database, then run `their_act` before each statement of `my_act`. Neither action may fail."""
    bed.save()
    race_from_snapshot(bed, mine, my_act, theirs, their_act)


def race_from_snapshot(bed: PostgresBed, mine: Store, my_act: Act, theirs: Store, their_act: Act) -> None:
    """Run `their_act` before each statement of `my_act`, starting from the saved snapshot. Neither action may fail."""
    stepper = Stepper(mine)
    for place in count():
        bed.restore()
        answers = interleave(bed, stepper, mine, my_act, [Interruption(place, theirs, their_act)])
        if answers is None:
            assert place > 1
            return


@pytest.mark.slow
def test_two_workers_finishing_jobs_of_the_same_batches_do_not_deadlock(bed: PostgresBed):
    store = bed.open()
    one, two = NewBatch(IDS.job()), NewBatch(IDS.job())
    jobs = [new(queue=queue, options=Options(batch=b.id.hex())) for queue in ("a", "b") for b in (one, two)]
    store.enqueue(jobs, [one, two])
    workers = [Worker(bed.open(), queues=(queue,)) for queue in ("a", "b")]
    claims = [worker.claim() for worker in workers]

    def act(place: int, ends: tuple[Ended, Ended]) -> Act:
        settles = [decide(claim, ended) for claim, ended in zip(claims[place], ends, strict=True)]
        return lambda store: store.turn(workers[place].id, settles, JobUpdates(), None)

    mine, theirs = act(0, (Ended.SUCCESS, Ended.REJECT)), act(1, (Ended.REJECT, Ended.SUCCESS))
    race(bed, workers[0].store, mine, workers[1].store, theirs)


def test_lock_on_one_parent_job_does_not_delay_the_children_of_other_parents(bed: PostgresBed):
    store = bed.open()
    held, free = news(2)
    put(store, held, free)
    with psycopg.connect(bed.url) as caller:
        caller.execute("select 1 from relet.ready where job_id = %s for update", (UUID(bytes=held.id),))
        put(
            store,
            new(after=(After(held.id),)),
            new(after=(After(free.id),)),
            new(after=(After(held.id), After(free.id))),
        )
        assert bed.rows("select count(*) from relet.waiting where told = 1") == [(1,)]
    store.resolve_dependencies(10)

    assert bed.rows("select count(*) from relet.waiting where told = 1") == [(3,)]


def limited(store: Store) -> object:
    return store.limit_queue("default", QueueRule(1), "ann")


def test_reenabling_a_queue_limit_while_a_worker_claims_jobs_does_not_deadlock(bed: PostgresBed):
    store = bed.open()
    put(store, *news(2))
    store.limit_queue("default", QueueRule(), "ann")
    worker = Worker(bed.open())

    def claim(_: Store) -> object:
        return worker.turn(request=worker.want(2, limited=("default",)))

    race(bed, store, limited, worker.store, claim)


def test_creating_a_queue_limit_while_a_worker_exits_does_not_deadlock(bed: PostgresBed):
    store = bed.open()
    put(store, *news(2))
    worker = Worker(bed.open())
    worker.claim()

    race(bed, store, limited, worker.store, lambda other: other.end_session(worker.id, "drained"))


def test_removing_a_queue_limit_while_a_worker_claims_jobs_does_not_deadlock(bed: PostgresBed):
    store = bed.open()
    put(store, *news(3))
    store.limit_queue("default", QueueRule(rates=parse_rates("9/h")), "ann")
    worker = Worker(bed.open())

    def claim(_: Store) -> object:
        return worker.turn(request=worker.want(1, limited=("default",)))

    claim(store)
    race(bed, store, lambda other: other.forget_queue_limit("default"), worker.store, claim)
