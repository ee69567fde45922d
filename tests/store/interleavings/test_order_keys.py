"""Test order keys on PostgreSQL, with callers' open transactions and with operations interleaved statement by
statement.
"""

from itertools import count, permutations

import psycopg
import pytest

from relet.clock import SystemClock
from relet.errors import Contended
from relet.job.job import After, NewBatch, NewJob, Options, ParentEnd
from relet.job.outcome import Ended
from relet.store.external_tx.transactions import Transactions
from relet.store.port.values import JobUpdates
from tests.store.beds import Bed
from tests.store.contract.test_order_keys import drained, ordered
from tests.store.helpers import IDS, Worker, decide, new, put
from tests.store.interleavings.stepping import Act, Interruption, Stepper, interleave


@pytest.fixture
def engine() -> str:
    return "postgres"


@pytest.mark.parametrize("level", [psycopg.IsolationLevel.READ_COMMITTED, psycopg.IsolationLevel.SERIALIZABLE])
def test_jobs_with_the_same_order_key_run_in_commit_order(bed: Bed, level: psycopg.IsolationLevel):
    store, callers = bed.open(), Transactions(bed.url, SystemClock(), bed.open)
    early, second, late, undone = (ordered() for _ in range(4))
    with psycopg.connect(bed.url) as slow, psycopg.connect(bed.url) as quick:
        slow.isolation_level = level
        callers.enqueue(slow, [early])
        callers.enqueue(quick, [undone])
        assert put(store, ordered()) == drained(Worker(store))
        quick.rollback()
        callers.enqueue(slow, [second])
        callers.enqueue(quick, [late])
        quick.commit()
        slow.commit()
    assert drained(Worker(store)) == [late.id, early.id, second.id]


def test_ordered_jobs_stay_in_order_while_another_transaction_locks_one_of_them(bed: Bed):
    store = bed.open()
    line, worker = put(store, ordered(), ordered(), ordered()), Worker(store)
    with psycopg.connect(bed.url) as caller:
        caller.execute("select 1 from relet.waiting where job_id = %s for update", (line[1].hex(),))
        assert drained(worker) == line[:1]
    assert drained(worker) == line[1:]


@pytest.mark.slow
def test_dead_job_cannot_be_retried_while_a_dependent_job_is_locked(bed: Bed):
    store, parent = bed.open(), ordered(continues=True)
    line, worker = put(store, parent, ordered(after=(After(parent.id, hold=True),))), Worker(store)
    worker.bury(worker.take())
    with psycopg.connect(bed.url) as caller:
        caller.execute("select 1 from relet.waiting where job_id = %s for update", (line[1].hex(),))
        with pytest.raises(Contended):
            store.retry_dead(parent.id, None, "ann")
    assert store.retry_dead(parent.id, None, "ann")
    assert drained(worker) == line


@pytest.mark.slow
@pytest.mark.parametrize("pair", list(permutations(("settle", "retry"))), ids="-".join)
def test_retried_parent_job_runs_before_its_child_despite_concurrent_updates(bed: Bed, pair: tuple[str, str]):
    """All three jobs have the same order key."""
    store, mine, theirs = bed.open(), bed.open(), bed.open()
    stepper, worker = Stepper(mine), Worker(store)

    def played(place: int) -> bool:
        parent = ordered(continues=True)
        *_, child = put(store, parent, ordered(), ordered(after=(After(parent.id, hold=True),)))
        worker.bury(worker.take())
        settles = [decide(worker.take(), Ended.SUCCESS)]
        acts: dict[str, Act] = {
            "settle": lambda on: on.turn(worker.id, settles, JobUpdates(), None),
            "retry": lambda on: on.retry_dead(parent.id, None, "ann"),
        }
        answers = interleave(bed, stepper, mine, acts[pair[0]], [Interruption(place, theirs, acts[pair[1]])])
        if answers is None:
            return False
        assert drained(worker) == [parent.id, child]
        return True

    assert next(place for place in count() if not played(place)) > 2


@pytest.mark.slow
@pytest.mark.parametrize("behind", [0, 1])
@pytest.mark.parametrize("pair", list(permutations(("settle", "enqueue", "cancel", "release"), 2)), ids="-".join)
def test_ordered_jobs_all_run_in_order_despite_concurrent_operations(bed: Bed, pair: tuple[str, str], behind: int):
    store, mine, theirs = bed.open(), bed.open(), bed.open()
    stepper, worker = Stepper(mine), Worker(store)

    def played(place: int) -> bool:
        head, *rest = put(store, *[ordered() for _ in range(1 + behind)])
        settles, late = [decide(worker.take(), Ended.SUCCESS)], ordered()
        acts: dict[str, Act] = {
            "settle": lambda on: on.turn(worker.id, settles, JobUpdates(), None),
            "enqueue": lambda on: on.enqueue([late]),
            "cancel": lambda on: on.cancel_many(rest, "", "ann", 0),
            "release": lambda on: on.release_line(head),
        }
        answers = interleave(bed, stepper, mine, acts[pair[0]], [Interruption(place, theirs, acts[pair[1]])])
        if answers is None:
            return False
        worker.settle(*settles)
        assert drained(worker) == rest * ("cancel" not in pair) + [late.id] * ("enqueue" in pair)
        return True

    assert next(place for place in count() if not played(place)) > 2


def awaiting(how: str, parent: NewJob, batch: NewBatch) -> list[NewJob]:
    """Build jobs whose last one has the parent's order key and depends on the parent in the way that `how` names."""
    direct = (After(parent.id, hold=True),)
    between = new(after=direct)
    return {
        "directly": [ordered(after=direct)],
        "through another job": [between, ordered(after=(After(between.id),))],
        "through its batch": [ordered(after=(After(batch.id, ParentEnd.END),))],
    }[how]


@pytest.mark.slow
@pytest.mark.parametrize("first", ["retry", pytest.param("enqueue", marks=pytest.mark.slow)])
@pytest.mark.parametrize("how", ["directly", "through another job", "through its batch"])
def test_retried_job_runs_before_a_child_that_is_enqueued_at_the_same_moment(bed: Bed, how: str, first: str):
    store, mine, theirs = bed.open(), bed.open(), bed.open()
    stepper, worker, other = Stepper(mine), Worker(store), Worker(store, tasks=("p",))

    def played(place: int) -> bool:
        batch = NewBatch(IDS.job())
        parent = new(options=Options(order="k", order_continues=True, batch=batch.id.hex()))
        store.enqueue([parent, new("p", options=Options(batch=batch.id.hex()))], [batch])
        worker.bury(worker.take())
        children = awaiting(how, parent, batch)
        acts: dict[str, Act] = {
            "retry": lambda on: on.retry_dead(parent.id, None, "ann"),
            "enqueue": lambda on: on.enqueue(children),
        }
        answers = interleave(bed, stepper, mine, acts.pop(first), [Interruption(place, theirs, *acts.values())])
        if answers is None:
            return False
        other.end(other.take())
        store.resolve_dependencies(100)
        assert drained(worker) == [parent.id, *(child.id for child in children)], f"at statement {place}"
        return True

    assert next(place for place in count() if not played(place)) > 2
