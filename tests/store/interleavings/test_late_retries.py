"""Race late retries on PostgreSQL.

A dead letter is retried while maintenance tasks process it, and an enqueue is repeated while its job finishes.
"""

from collections.abc import Callable, Iterator

import pytest

from relet.clock import SECOND
from relet.job.job import After, OnConflict
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import Enqueued
from tests.store.beds import PostgresBed
from tests.store.helpers import Worker, new, put_new
from tests.store.interleavings.stepping import Act, Interruption, PostgresCompetingAction, Stepper, interleave
from tests.store.invariants import check_invariants
from tests.support.postgres import Databases
from tests.support.purge import purge_queue

pytestmark = pytest.mark.slow


GATE = 4243


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


def race(bed: PostgresBed, scene: Callable[[], tuple[Act, Act]]) -> Iterator[tuple[int, object, object]]:
    """Run the scenario's second action before each statement of its first.

    Yield the statement number and both results.
    """
    mine, theirs = bed.open(), bed.open()
    stepper = Stepper(mine)
    theirs.now()
    for place in range(60):
        method, act = scene()
        answers = interleave(bed, stepper, mine, method, [Interruption(place, theirs, act)])
        if answers is None:
            return
        check_invariants(bed)
        yield place, answers[0], answers[1]
    pytest.fail("the method has more statements than were tried")


def state(store: Store, job_id: bytes) -> State | None:
    row = store.insights.job(job_id)
    return None if row is None else row.state


def bury(store: Store, *, cancel: bool = False) -> bytes:
    """Create a dead letter. With `cancel`, its last run has a cancel request that the worker never received."""
    job_id, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()
    if cancel:
        store.cancel(job_id, "no longer wanted", "ann", 0)
    worker.bury(claim)
    return job_id


def prune(store: Store) -> int:
    return store.prune(0, 0, 100).jobs


@pytest.mark.parametrize("first", ["prune", "retry"])
def test_dead_letter_is_either_retried_or_deleted_when_a_retry_races_with_pruning(
    bed: PostgresBed, store: Store, first: str
):
    current = b""

    def retry(on: Store) -> bool:
        return on.retry_dead(current, None, "ann")

    def scene() -> tuple[Act, Act]:
        nonlocal current
        purge_queue(store, "default", "test", 100)
        current = bury(store)
        store.resolve_dead(current, True, "ann", "")
        bed.advance(1)
        return (prune, retry) if first == "prune" else (retry, prune)

    places = 0
    for place, mine, theirs in race(bed, scene):
        retried = theirs if first == "prune" else mine
        assert state(store, current) is (State.READY if retried else None), f"at statement {place}"
        places += 1
    assert places > 4


@pytest.mark.parametrize("dependents", [True, False])
def test_pruning_keeps_a_selected_parent_if_a_retry_has_just_restored_its_child(
    bed: PostgresBed, store: Store, other: Store, dependents: bool
):
    def prune_old(on: Store) -> int:
        return on.prune(SECOND, SECOND, 100).jobs

    stepper = Stepper(other)
    prune_old(other)
    after_selection = stepper.statements.index("prune_dead") + 1

    old_parent, worker = put_new(store), Worker(store)
    worker.end(worker.take())
    bed.advance(2 * SECOND)
    dead_parent = put_new(store)
    child = put_new(store, after=(After(old_parent), After(dead_parent)))
    store.resolve_dependencies(100)
    worker.bury(worker.take())
    assert state(store, child) is State.CANCELLED

    retry = Interruption(
        after_selection, store, lambda on: on.retry_dead(dead_parent, None, "ann", dependents=dependents)
    )
    assert interleave(bed, stepper, other, prune_old, [retry]) is not None
    assert (state(store, old_parent), state(store, child)) == (
        (State.SUCCEEDED, State.WAITING) if dependents else (None, State.CANCELLED)
    )


@pytest.mark.parametrize("first", ["honour", "retry"])
def test_retried_dead_job_is_not_cancelled_by_an_old_cancel_request(bed: PostgresBed, store: Store, first: str):
    current = b""

    def retry(on: Store) -> bool:
        return on.retry_dead(current, None, "ann")

    def honour(on: Store) -> int:
        return on.honour_cancels(10)

    def scene() -> tuple[Act, Act]:
        nonlocal current
        purge_queue(store, "default", "test", 100)
        current = bury(store, cancel=True)
        return (honour, retry) if first == "honour" else (retry, honour)

    for place, mine, theirs in race(bed, scene):
        assert sorted([mine, theirs]) == [0, True], f"at statement {place}"  # type: ignore[type-var]  # 0 honoured
        assert state(store, current) is State.READY, f"at statement {place}"
        assert bed.rows("select 1 from relet.control") == []


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.REJECT])
@pytest.mark.parametrize("on_conflict", ["existing", "replace", "debounce"])
def test_repeated_enqueue_racing_with_the_job_itself_does_not_leak_the_unique_key(
    bed: PostgresBed, store: Store, on_conflict: OnConflict, ended: Ended
):
    job = new()

    def scene() -> tuple[Act, Act]:
        nonlocal job
        job = new(unique="k", on_conflict=on_conflict)
        worker = Worker(store)

        def earlier(on: Store) -> None:
            on.enqueue([job])
            # There is no claim if the repeated enqueue came first and this one waited for it.
            for claim in worker.claim(1):
                worker.end(claim, ended)

        return (lambda on: on.enqueue([job])), earlier

    for place, mine, _ in race(bed, scene):
        assert mine == [Enqueued(job.id, True)], f"at statement {place}"
        if state(store, job.id) is State.READY:
            purge_queue(store, "default", "test", 100)
        assert bed.rows("select 1 from relet.unique_key") == [], f"at statement {place}"


@pytest.fixture
def gated(pg: Databases) -> Iterator[PostgresBed]:
    """Provide a database that can pause one connection after a statement's snapshot and before its unique
    key insert.
    """
    made = PostgresBed(pg)
    made.rows("create table relet.gated (pid integer)")
    made.rows(
        f"""create function relet.gate() returns trigger language plpgsql as $$ begin
                if pg_backend_pid() = (select pid from relet.gated) then
                    perform pg_advisory_xact_lock_shared({GATE});
                end if;
                return new;
            end $$"""
    )
    made.rows("create trigger gate before insert on relet.unique_key for each row execute function relet.gate()")
    yield made
    made.drop()


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.REJECT])
@pytest.mark.parametrize("on_conflict", ["existing", "replace", "debounce"])
def test_repeated_enqueue_of_a_finished_job_does_not_reserve_its_unique_key(
    gated: PostgresBed, on_conflict: OnConflict, ended: Ended
):
    mine, theirs = gated.open(), gated.open()
    job, worker = new(unique="k", on_conflict=on_conflict), Worker(theirs)
    mine.now()
    gated.rows(f"insert into relet.gated values ({gated.pid_of(mine)})")
    gated.rows(f"select pg_advisory_lock({GATE})")
    repeat = PostgresCompetingAction(gated, mine, lambda on: on.enqueue([job]))
    repeat.start()
    theirs.enqueue([job])
    worker.end(worker.take(), ended)
    gated.rows(f"select pg_advisory_unlock({GATE})")
    repeat.finish()

    assert repeat.result == [Enqueued(job.id, True)]
    check_invariants(gated)
    assert gated.rows("select 1 from relet.unique_key") == []
