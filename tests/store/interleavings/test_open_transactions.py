"""A worker does not wait for an application's open transaction, and catches up when that transaction has ended.

The worker runs in the test's thread, so a wait would end in a lock timeout.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Semaphore
from typing import Any

import psycopg
import pytest

from relet import App
from relet.app.inbox import InboxJobs
from relet.job.job import After, NewBatch, Options, ParentEnd
from relet.job.outcome import Ended
from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState
from relet.maintain.inbox import ProcessInbox
from relet.rules.schedules.schedule import Mode, ScheduleKind
from relet.store.connections.lender import MAX_CONNECTIONS
from relet.store.dependencies import resolve
from relet.store.port.flows import StepRecord, WriteMode
from relet.store.port.store import Store, StoreTransaction
from relet.store.port.values import Passes
from tests.store.beds import PostgresBed
from tests.store.contract import test_inbox
from tests.store.contract.test_batches import counts, start_batch
from tests.store.contract.test_schedules import MINUTE, declare, fire, manual_worker, row, schedule, state
from tests.store.contract.test_waits import run_all
from tests.store.helpers import IDS, Worker, ids, new, put, put_new
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_key_locks import start
from tests.store.interleavings.test_late_retries import race

End = Callable[[StoreTransaction], None]


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


@pytest.fixture(params=["commit", "roll_back"])
def end(request: pytest.FixtureRequest, store: Store) -> End:
    """Provide a function that ends a transaction, and runs the maintenance before and after that."""

    def run(transaction: StoreTransaction) -> None:
        catch_up(store)
        getattr(transaction, request.param)()
        catch_up(store)

    return run


def catch_up(store: Store) -> None:
    while store.continue_fan_out():
        pass
    store.resolve_dependencies(100)


@pytest.mark.parametrize("on_conflict", ["existing", "debounce", "replace"])
def test_jobs_end_while_their_next_runs_are_locked(store: Store, other: Store, end: End, on_conflict: str):
    worker = Worker(store)
    put(store, new(unique="a"), new(unique="b"))
    claims, request = worker.claim(), other.begin()
    put(store, new(unique="a", rerun=True), new(unique="b", rerun=True))
    bystander = put_new(store, after=(After(claims[0].job_id),))
    put_new(request.store, unique="a", rerun=True, on_conflict=on_conflict)
    for claim in claims:
        worker.end(claim)
    put_new(request.store, unique="b", rerun=True, on_conflict=on_conflict)

    assert ids(worker.claim()) == [bystander]
    end(request)
    assert len(worker.claim()) == 2


def test_next_merge_releases_a_run_that_was_passed_over(store: Store, other: Store):
    worker = Worker(store)
    put_new(store, unique="k")
    claim, request = worker.take(), other.begin()
    next_run = put_new(store, unique="k", rerun=True)
    put_new(request.store, unique="k", rerun=True)
    worker.end(claim)
    request.commit()
    put_new(store, unique="k", rerun=True)
    assert state(store, next_run) is State.READY


def test_locked_children_do_not_hold_up_the_children_behind_them(
    store: Store, other: Store, end: End, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(resolve, "MAX_CHILDREN_NOTIFIED", 1)
    monkeypatch.setattr("relet.store.dependencies.consequences.MAX_CHILDREN_NOTIFIED", 1)
    worker, after = Worker(store), (After(put_new(store), ParentEnd.END),)
    locked, free = put(store, new(unique="k", after=after), new(after=after))
    request = other.begin()
    put_new(request.store, unique="k", rerun=True)
    worker.end(worker.take())
    catch_up(store)
    assert ids(worker.claim()) == [free]
    end(request)
    assert ids(worker.claim()) == [locked]


def test_parent_fails_while_another_parent_of_its_child_is_being_replaced(store: Store, other: Store, end: End):
    worker = Worker(store)
    child = put_new(store, after=(After(put_new(store)), After(put_new(store, "part", unique="k"))))
    request = other.begin()
    put_new(request.store, "part", unique="k", on_conflict="replace")
    worker.bury(worker.take())
    end(request)
    assert state(store, child) is State.CANCELLED


def test_member_ends_while_another_is_replaced_by_a_job_of_a_new_batch(store: Store, other: Store):
    worker = Worker(store)
    batch, callbacks, _ = start_batch(store, [new(), new("part", unique="k")])
    request = other.begin()
    start_batch(request.store, [new("part", unique="k", on_conflict="replace")])
    worker.end(worker.take())
    request.commit()
    assert not store.verify_batch(bytes(16))[0]
    catch_up(store)
    assert counts(store, batch) == (2, 0, 1, 0, 1)
    assert [state(store, job_id) for job_id in callbacks.values()] == [State.READY, State.CANCELLED, State.READY]


def test_member_fails_while_the_failure_callback_is_locked(store: Store, other: Store, end: End):
    worker, batch = Worker(store), NewBatch(IDS.job(), "import")
    fields: dict[str, Any] = {"unique": "k", "after": (After(batch.id, ParentEnd.FAILURE),)}
    members = [new(options=Options(batch=batch.id.hex())) for _ in range(2)]
    store.enqueue([*members, callback := new("alarm", **fields)], [batch])
    request = other.begin()
    put_new(request.store, "alarm", rerun=True, **fields)
    worker.bury(worker.take())
    end(request)
    assert state(store, callback.id) is State.READY


def test_job_ends_while_a_bulk_enqueue_of_its_key_waits_for_another_key(bed: PostgresBed, store: Store, other: Store):
    worker = Worker(store)
    put_new(store, unique="a")
    claim, request = worker.take(), other.begin()
    put_new(request.store, unique="b")
    bulk = start(bed, lambda on: put(on, new(unique="a"), new(unique="b")))
    worker.end(claim)
    request.commit()
    bulk.finish()


@pytest.mark.parametrize("fields", [{"unique": "k"}, {"idempotency_key": "k"}])
@pytest.mark.parametrize("writing", [WriteMode.START, WriteMode.SAVE])
def test_flow_that_waits_for_a_key_does_not_lock_its_claim(
    bed: PostgresBed, store: Store, other: Store, writing: WriteMode, fields: dict[str, Any]
):
    worker = Worker(store)
    put_new(store)
    claim, request = worker.take(), other.begin()
    put_new(request.store, **fields)
    record = StepRecord(claim.epoch, StepRow(claim.job_id, 1, "start", "", 1, StepKind.STEP, StepState.DONE), writing)
    flow = start(bed, lambda on: on.record_steps(worker.id, [record], [new(**fields)]))
    worker.bury(claim)
    request.roll_back()
    flow.finish()
    assert bed.rows("select key from relet.idempotency_key") == []


@pytest.mark.slow
def test_replacing_a_job_does_not_deadlock_with_its_overdue_cancellation(bed: PostgresBed, store: Store):
    worker = Worker(store)

    def replace_in_transaction(on: Store) -> None:
        request = on.begin()
        put_new(request.store, unique="k")
        request.commit()

    def scene() -> tuple[Act, Act]:
        job_id, claim = put_new(store, unique="k"), worker.take()
        store.cancel(job_id, "no longer wanted", "ann", 0)
        worker.fail(claim)
        return lambda on: on.honour_cancels(10), replace_in_transaction

    for _ in race(bed, scene):
        assert len(run_all(store)) == 1


@pytest.mark.parametrize("every", [60, 120])
def test_run_ends_while_its_schedule_is_being_saved(store: Store, other: Store, end: End, every: int):
    worker = manual_worker(store)
    declare(store, schedule())
    fire(store)
    request = other.begin()
    request.store.put_schedule(schedule(every=every), "ann")
    worker.end(worker.take())
    end(request)
    assert row(store).successes == 1


def test_deferred_failure_disables_its_schedule_before_the_next_due_time(bed: PostgresBed, store: Store, other: Store):
    worker = manual_worker(store)
    declare(store, schedule(max_failures=1, kind=ScheduleKind.SCHEDULE))
    fire(store)
    claim = worker.take()
    request = other.begin()
    request.store.delete_schedule("report")
    worker.bury(claim)
    request.roll_back()
    bed.advance(MINUTE)
    fire(store)
    assert (row(store).failures, row(store).error, row(store).disabled_by) == (1, "broken", "relet")


@pytest.mark.parametrize(
    ("endings", "failures"), [((Ended.REJECT, Ended.SUCCESS), 0), ((Ended.SUCCESS, Ended.REJECT), 1)]
)
def test_deferred_runs_count_in_the_order_in_which_they_ended(
    bed: PostgresBed, store: Store, other: Store, endings: tuple[Ended, Ended], failures: int
):
    worker = manual_worker(store)
    declare(store, overlapping := schedule(overlap="allow"))
    fire(store)
    bed.advance(MINUTE)
    fire(store)
    claims, request = worker.claim(), other.begin()
    request.store.put_schedule(overlapping, "ann")
    for claim, ended in zip(reversed(claims), endings, strict=True):  # The order of their ids must not decide.
        bed.advance(1)
        worker.end(claim, ended)
    assert (row(store).successes, row(store).failures) == (0, 0), "both runs are deferred"
    request.commit()
    catch_up(store)
    assert (row(store).successes, row(store).failures) == (1, failures)


def test_passes_are_kept_for_later_while_their_schedule_is_being_saved(store: Store, other: Store):
    worker = manual_worker(store)
    declare(store, continuous := schedule(mode=Mode.CONTINUOUS))
    fire(store)
    claim, request = worker.take(), other.begin()
    passes = [Passes(worker.id, claim.job_id, claim.epoch, "report", 3)]
    request.store.put_schedule(continuous, "ann")
    assert store.record_passes(passes) == []
    request.commit()
    assert store.record_passes(passes) == passes
    assert row(store).successes == 3


def test_worker_that_was_presumed_dead_returns_while_its_job_is_locked(store: Store, other: Store, bed: PostgresBed):
    worker = Worker(store)
    put_new(store, unique="k")
    worker.take()
    bed.advance(2 * worker.lease_us)
    store.reclaim_expired()
    request = other.begin()
    put_new(request.store, unique="k", rerun=True)
    returned = Worker(store, former=worker.id)
    request.commit()
    assert returned.claim()


def test_inbox_row_with_a_locked_key_is_left_for_later(bed: PostgresBed, store: Store, other: Store):
    builder = InboxJobs({"ship": test_inbox.ship}, IDS, test_inbox.app.clock)
    task = ProcessInbox(builder, lambda again: None, lambda *_, **__: None)
    test_inbox.insert(bed, "ship", ({"order": 1}, None))
    request = other.begin()
    put_new(request.store, "ship", unique="order:1")
    task.run(store)
    request.roll_back()
    task.run(store)
    assert bed.rows("select task from relet.ready") == [("ship",)]


def test_child_runs_although_its_successful_parent_is_deleted_before_the_commit(store: Store, other: Store):
    parent = put_new(store)
    run_all(store)
    request = other.begin()
    child = put_new(request.store, after=(After(parent),))
    assert store.delete_job(parent) is State.SUCCEEDED
    request.commit()
    assert run_all(store) == [child]


@pytest.mark.slow
def test_flows_that_wait_for_a_key_leave_the_connections_to_other_writes(migrated_pg_url: str):
    begun = Semaphore(0)

    def enqueue(on: Store) -> bytes:
        begun.release()
        return put_new(on, unique="k")

    with App(migrated_pg_url) as app, ThreadPoolExecutor() as pool, psycopg.connect(migrated_pg_url) as request:
        holder = app.task(name="t", unique="k")(lambda: None).options(tx=request).enqueue()
        flows = [pool.submit(app._shared_store.write_with_keys, enqueue) for _ in range(MAX_CONNECTIONS["write"])]
        assert all(begun.acquire(timeout=30) for _ in flows)
        app.queues["mail"].pause()
        request.commit()
        assert {flow.result() for flow in flows} == {holder.id.bytes}
