"""Calls on one unique key take effect one after another, and a dropped duplicate neither takes nor awaits the lock."""

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from relet.errors import UniqueConflict
from relet.job.job import After, Options
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store, StoreTransaction
from tests.store.beds import PostgresBed
from tests.store.contract.test_waits import run_all
from tests.store.helpers import Worker, ids, new, put, put_new
from tests.store.interleavings.stepping import Act, PostgresCompetingAction
from tests.store.interleavings.test_late_retries import bury


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


def start(bed: PostgresBed, act: Act) -> PostgresCompetingAction:
    """Run an action on a connection of its own, until it has finished or waits for a lock."""
    action = PostgresCompetingAction(bed, bed.open(), act)
    action.start()
    return action


def committed(act: Act) -> Act:
    def run(store: Store) -> object:
        transaction = store.begin()
        result = act(transaction.store)
        transaction.commit()
        return result

    return run


def with_old_snapshot(store: Store) -> StoreTransaction:
    transaction = store.begin()
    transaction.connection.execute("set transaction isolation level repeatable read")
    transaction.connection.execute("select 1")
    return transaction


def arguments_in_run_order(store: Store) -> list[str]:
    return [row.args for job_id in run_all(store) if (row := store.insights.job(job_id))]


ROUTES: dict[str, Callable[[Store], bytes]] = {
    "single": lambda store: put_new(store, unique="k"),
    "idempotent": lambda store: put_new(store, unique="k", idempotency_key="once"),
    "bulk": lambda store: put(store, new(unique="k"), new(unique="other"))[0],
    "large bulk": lambda store: put(store, new(unique="k"), *(new(unique=str(n)) for n in range(10)))[0],
    "general": lambda store: put(store, new(unique="k", rerun=True), new())[0],
}


@pytest.mark.parametrize("route", ROUTES)
def test_enqueue_waits_for_uncommitted_next_run_whose_predecessor_has_ended(
    bed: PostgresBed, store: Store, other: Store, route: str
):
    worker = Worker(store)
    put_new(store, unique="k")
    claim, request = worker.take(), other.begin()
    next_run = put_new(request.store, unique="k", rerun=True)
    worker.end(claim)

    late = start(bed, ROUTES[route])
    request.commit()
    late.finish()
    assert late.result == next_run


def test_retry_waits_for_uncommitted_next_run_and_is_refused(bed: PostgresBed, store: Store, other: Store):
    dead, worker = bury(store), Worker(store)
    put_new(store, unique="k")
    claim, request = worker.take(), other.begin()
    put_new(request.store, unique="k", rerun=True)
    worker.end(claim)

    retry = start(bed, lambda on: on.retry_dead(dead, None, "ann"))
    request.commit()
    with pytest.raises(UniqueConflict):
        retry.finish()


@pytest.mark.parametrize("route", ["single", "idempotent", "bulk", "large bulk"])
def test_dropped_or_refused_duplicate_does_not_wait_for_the_lock(store: Store, other: Store, route: str):
    holder, request = put_new(store, unique="k"), other.begin()
    put_new(request.store, unique="k", rerun=True)
    assert ROUTES[route](store) == holder
    with pytest.raises(UniqueConflict):
        put_new(store, unique="k", on_conflict="raise")
    request.commit()


@pytest.mark.parametrize("route", ["single", "bulk", "large bulk"])
def test_duplicate_that_is_dropped_after_a_wait_keeps_no_lock(bed: PostgresBed, store: Store, other: Store, route: str):
    first = other.begin()
    holder = put_new(first.store, unique="k")
    opened: list[StoreTransaction] = []

    def enqueue_and_stay_open(on: Store) -> bytes:
        opened.append(on.begin())
        return ROUTES[route](opened[0].store)

    duplicate = start(bed, enqueue_and_stay_open)
    first.commit()
    duplicate.finish()
    assert duplicate.result == put_new(store, unique="k", rerun=True) == holder
    opened[0].commit()


@pytest.mark.parametrize("fields", [{"rerun": True}, {"on_conflict": "replace"}])
def test_requests_in_line_for_one_key_all_succeed(bed: PostgresBed, store: Store, other: Store, fields: dict[str, Any]):
    put_new(store, unique="k")
    first = other.begin()
    put_new(first.store, unique="k", **fields)
    unserved = set(range(8))

    def request(on: Store) -> None:
        try:
            put(on, new(unique="k", **fields), new("mail"))
        finally:
            unserved.pop()
        waiters = (
            "select count(*) from pg_stat_activity where datname = current_database() and pg_blocking_pids(pid) <> '{}'"
        )
        while bed.all_rows([waiters])[0][0][0] < len(unserved):  # Stay open until all the others are in line again.
            pass

    requests = [start(bed, committed(request)) for _ in range(8)]
    first.commit()
    for each in requests:
        each.finish()
    assert len(run_all(store)) == 1


@pytest.mark.parametrize("obstacle", ["limit", "parent", "order key", "tenant"])
def test_calls_with_the_same_keys_in_opposite_orders_do_not_deadlock(
    bed: PostgresBed, store: Store, other: Store, obstacle: str
):
    store.set_limit("api", QueueRule(1), "ann")
    after = (After(put_new(store)),) if obstacle == "parent" else ()
    choices: dict[str, Any] = {
        "limit": {"gates": (("api", "", 1),)},
        "order key": {"order": "o"},
        "tenant": {"fair": "x"},
    }

    def enqueue(keys: str) -> Act:
        jobs = [new(options=Options(unique=key, **choices.get(obstacle, {})), after=after) for key in keys]
        return committed(lambda on: sorted(put(on, *jobs)))

    middle = other.begin()  # It holds up both calls, so that they go on at the same time.
    put_new(middle.store, unique="b")
    calls = [start(bed, enqueue(keys)) for keys in ("abc", "cba")]
    middle.roll_back()
    for call in calls:
        call.finish()
    assert calls[0].result == calls[1].result


def keys_that_sets_keep_in_order(task: str) -> list[str]:
    """Return three keys that a set yields in the order in which they were added, forwards or backwards.

    Two processes order the same set differently, because each has its own hash seed. Within one process, only keys with
    colliding hashes do that.
    """

    def keeps_order(keys: list[str]) -> bool:
        return [key for _, key in {(task, key) for key in keys}] == keys

    triples = ([f"a{n}", f"b{n}", f"c{n}"] for n in count())
    return next(keys for keys in triples if keeps_order(keys) and keeps_order(keys[::-1]))


def test_calls_whose_sets_of_keys_differ_in_order_do_not_deadlock(bed: PostgresBed, store: Store, other: Store):
    keys = keys_that_sets_keep_in_order("t")

    def enqueue(keys: list[str]) -> Act:
        # Without `rerun`, a call would wait for the uncommitted duplicate before it has locked any key.
        jobs = [new("t", unique=key, rerun=True) for key in keys]
        return committed(lambda on: sorted(put(on, *jobs)))

    middle = other.begin()  # Unless the calls sort their keys, each now locks the other's last key and waits here.
    put_new(middle.store, "t", unique=keys[1], rerun=True)
    calls = [start(bed, enqueue(order)) for order in (keys, keys[::-1])]
    middle.roll_back()
    for call in calls:
        call.finish()
    assert calls[0].result == calls[1].result == sorted(ids(Worker(store).claim()))


def test_old_snapshot_does_not_drop_a_job_for_a_holder_that_has_ended(store: Store, other: Store):
    put_new(store, unique="k")
    request = with_old_snapshot(other)
    run_all(store)
    job_id = put_new(request.store, unique="k")
    request.commit()
    assert run_all(store) == [job_id]


@pytest.mark.parametrize("has_later_call", [False, True])
def test_newest_arguments_run_last_if_a_snapshot_hides_a_next_run(
    store: Store, other: Store, has_later_call: bool, bed: PostgresBed
):
    worker = Worker(store)
    put_new(store, unique="k")
    claim, request = worker.take(), with_old_snapshot(other)
    bed.advance(-1)  # The snapshot also freezes the manual clock, so this makes the next run the older job.
    committed(lambda on: put_new(on, unique="k", rerun=True, args="[2]"))(store)
    worker.end(claim)
    put_new(request.store, unique="k", rerun=True, args="[3]")
    request.commit()
    bed.advance(2)
    if has_later_call:
        store.resolve_dependencies(100)
        put_new(store, unique="k", rerun=True, args="[4]")
    assert arguments_in_run_order(store) == ["[2]", "[3]", "[4]"][: 2 + has_later_call]


def test_calls_that_add_parents_do_not_deadlock_over_the_search_for_cycles(
    bed: PostgresBed, store: Store, other: Store
):
    after = (After(put_new(store, unique="parent")),)
    put(store, new(unique="a"), new(unique="b"))
    first = other.begin()
    put_new(first.store, unique="a", rerun=True, after=after)
    second = start(bed, committed(lambda on: put_new(on, unique="b", rerun=True, after=after)))
    put_new(first.store, unique="b", rerun=True, after=after)
    first.commit()
    second.finish()


CHANGES: dict[str, Callable[[Store, bytes], object]] = {
    "cancel": lambda store, job_id: store.cancel(job_id, "outdated", "ann", 0),
    "snooze": lambda store, job_id: store.snooze(job_id, None),
    "prioritize": lambda store, job_id: store.prioritize(job_id, 2),
}


@pytest.mark.parametrize("change", CHANGES)
def test_changing_a_job_and_then_enqueueing_its_key_does_not_deadlock(
    bed: PostgresBed, store: Store, other: Store, change: str
):
    job_id, first = put_new(store, unique="k"), other.begin()
    CHANGES[change](first.store, job_id)
    second = start(bed, committed(lambda on: put(on, new(unique="k", rerun=True, args="[2]"), new("mail"))))
    put_new(first.store, unique="k", rerun=True, args="[1]")
    first.commit()
    second.finish()
    assert arguments_in_run_order(store) == ["[2]"]
