"""Job dependencies: a child is released once, when its last parent finishes. No outcome of a parent leaves it stuck."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from relet.clock import DAY, SECOND
from relet.errors import NotFound, Refused, UsageError
from relet.job.job import After, NewJob, Options, ParentEnd
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import Worker, decide, ids, new, put, put_new
from tests.support.purge import purge_queue


def after(*parents: bytes, need: ParentEnd = ParentEnd.SUCCESS, hold: bool = False, **fields: object) -> NewJob:
    """Build a job that depends on `parents`. It has its own task, so a worker does not claim it by default."""
    return new(str(fields.pop("task", "child")), after=tuple(After(parent, need, hold) for parent in parents), **fields)


def state_of(store: Store, job_id: bytes) -> State:
    row = store.insights.job(job_id)
    assert row is not None
    return row.state


def error_of(store: Store, job_id: bytes) -> str:
    row = store.insights.job(job_id)
    assert row is not None
    return row.error or ""


def test_child_waits_until_parent_succeeds(store: Store):
    parent = new()
    child = after(parent.id)
    put(store, parent, child)
    worker = Worker(store, tasks=("t", "child"))

    claims = worker.claim()
    assert ids(claims) == [parent.id]
    assert state_of(store, child.id) is State.WAITING

    worker.end(claims[0])
    assert ids(worker.claim()) == [child.id]


def test_child_can_depend_on_existing_job(store: Store):
    parent = put_new(store)
    child = after(parent)
    put(store, child)
    worker = Worker(store)

    worker.end(worker.take())

    assert state_of(store, child.id) is State.READY


@pytest.mark.parametrize("place", ["ready", "scheduled", "running", "retried", "released", "promoted"])
def test_job_can_depend_on_a_scheduled_ready_or_running_job(store: Store, bed: Bed, place: str):
    worker = Worker(store)
    parent = put_new(store, delay_us=SECOND if place in ("scheduled", "promoted") else 0)
    claim = worker.take() if place in ("running", "retried", "released") else None
    child = after(parent)
    put(store, child)
    bed.advance(60 * SECOND)
    worker.renew()
    if place == "retried" and claim:
        worker.fail(claim)
        bed.advance(60 * SECOND)
        worker.renew()
    if place == "released" and claim:
        worker.end(claim, Ended.RELEASE)
    store.promote(10)
    claim = worker.take() if place != "running" or claim is None else claim

    worker.end(claim)

    assert state_of(store, child.id) is State.READY


def test_child_of_succeeded_job_is_ready_immediately(store: Store):
    parent = put_new(store)
    worker = Worker(store)
    worker.end(worker.take())

    child = after(parent)
    put(store, child)

    assert state_of(store, child.id) is State.READY


def test_child_waits_for_all_parents(store: Store):
    parents = put(store, new(), new(), new())
    child = after(*parents)
    put(store, child)
    worker = Worker(store)
    claims = worker.claim()

    worker.end(claims[0])
    worker.end(claims[1])
    assert state_of(store, child.id) is State.WAITING
    worker.end(claims[2])
    assert state_of(store, child.id) is State.READY


def test_a_child_is_queued_only_once_when_both_its_parents_finish_in_one_transaction(store: Store, bed: Bed):
    parents = put(store, new(), new())
    child = after(*parents)
    put(store, child)
    worker = Worker(store, tasks=("t", "child"))
    first, second = worker.claim()

    worker.settle(decide(first, Ended.SUCCESS), decide(second, Ended.SUCCESS))

    assert bed.rows("select count(*) from relet.ready") == [(1,)]
    assert ids(worker.claim()) == [child.id]


def test_delay_of_a_dependent_job_is_measured_from_its_enqueue_time(store: Store, bed: Bed):
    parent = put_new(store)
    late, early = after(parent, delay_us=100 * SECOND), after(parent, delay_us=SECOND)
    put(store, late, early)
    worker = Worker(store)
    bed.advance(10 * SECOND)

    worker.end(worker.take())

    assert state_of(store, late.id) is State.SCHEDULED
    assert state_of(store, early.id) is State.READY


def test_chain_runs_in_dependency_order(store: Store):
    jobs = [new()]
    for _ in range(4):
        jobs.append(after(jobs[-1].id, task="t"))
    put(store, *reversed(jobs))
    worker = Worker(store)
    done: list[bytes] = []

    while claims := worker.claim():
        (claim,) = claims
        done.append(claim.job_id)
        worker.end(claim)

    assert done == [job.id for job in jobs]


def test_parent_listed_twice_counts_as_one_dependency(store: Store):
    parent = put_new(store)
    child = after(parent, parent)
    put(store, child)
    worker = Worker(store)
    worker.end(worker.take())

    assert state_of(store, child.id) is State.READY


def test_repeating_the_enqueue_of_a_job_and_its_dependency_changes_nothing(store: Store, bed: Bed):
    parent = new()
    child = after(parent.id)
    first = put(store, parent, child)

    assert put(store, parent, child) == first
    assert bed.rows("select count(*) from relet.edge") == [(1,)]

    worker = Worker(store)
    worker.end(worker.take())
    assert put(store, parent, child) == first
    assert bed.rows("select count(*) from relet.waiting") == [(0,)]


def test_dependency_works_even_if_the_parent_job_is_enqueued_twice(store: Store):
    parent = new()
    put(store, parent)
    child = after(parent.id)
    put(store, parent, child)
    worker = Worker(store)

    worker.end(worker.take())

    assert state_of(store, child.id) is State.READY


def test_nothing_is_enqueued_if_one_job_depends_on_an_unknown_parent(store: Store, bed: Bed):
    with pytest.raises(NotFound, match="for the new job to wait for"):
        put(store, new(), after(new().id))

    assert bed.rows("select count(*) from relet.job") == [(0,)]


def test_dependency_cycle_is_rejected_and_listed_in_error(store: Store, bed: Bed):
    a, b, c = new("a"), new("b"), new("c")
    a = replace(a, after=(After(c.id),))
    b = replace(b, after=(After(a.id),))
    c = replace(c, after=(After(b.id),))

    with pytest.raises(UsageError, match=r"b \(.*\) after a \(.*\) after c \(.*\) after b"):
        put(store, new(), b, c, a)

    assert bed.rows("select count(*) from relet.job") == [(0,)]


# ── Every parent outcome under every policy ──
def _succeed(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    worker.end(worker.take())


def _bury(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    worker.bury(worker.take())


def _cancel_itself(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    worker.end(worker.take(), Ended.CANCEL)


def _expire(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    worker.end(worker.take(), Ended.EXPIRE)


def _cancel(store: Store, bed: Bed, parent: bytes) -> None:
    store.cancel(parent, "not needed", "ann", 0)


def _cancel_running(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    worker.take()
    store.cancel(parent, "not needed", "ann", 0)
    bed.advance(1000 * SECOND)
    store.reclaim_expired()


def _cancel_released(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    claim = worker.take()
    store.cancel(parent, "not needed", "ann", 0)
    worker.end(claim, Ended.RELEASE)
    store.honour_cancels(10)


def _purge(store: Store, bed: Bed, parent: bytes) -> None:
    purge_queue(store, "parents", "ann", 10)


def _poison(store: Store, bed: Bed, parent: bytes) -> None:
    for _ in range(20):
        worker = Worker(store, queues=("parents",))
        if not worker.claim():
            return
        store.reclaim(worker.id, "killed")


def _delete_the_dead(store: Store, bed: Bed, parent: bytes) -> None:
    _bury(store, bed, parent)
    store.delete_dead(parent)


def _fail_at_last(store: Store, bed: Bed, parent: bytes) -> None:
    worker = Worker(store, queues=("parents",))
    for _ in range(3):
        worker.fail(worker.take())
        bed.advance(60 * SECOND)
        worker.renew()
        store.promote(10)


ENDS: dict[str, tuple[Callable[[Store, Bed, bytes], None], State]] = {
    "succeeded": (_succeed, State.SUCCEEDED),
    "dead": (_bury, State.DEAD),
    "failed at last": (_fail_at_last, State.DEAD),
    "poison": (_poison, State.DEAD),
    "cancelled itself": (_cancel_itself, State.CANCELLED),
    "expired": (_expire, State.CANCELLED),
    "cancelled": (_cancel, State.CANCELLED),
    "cancelled while it ran": (_cancel_running, State.CANCELLED),
    "cancelled and released": (_cancel_released, State.CANCELLED),
    "purged": (_purge, State.CANCELLED),
    "deleted": (_delete_the_dead, State.SUCCEEDED),
}
POLICIES = {"skip": (ParentEnd.SUCCESS, False), "run": (ParentEnd.END, False), "hold": (ParentEnd.SUCCESS, True)}


def _expected(end: str, policy: str) -> State:
    if end == "succeeded" or policy == "run":
        return State.READY
    if policy == "hold" and ENDS[end][1] is State.DEAD:
        return State.WAITING
    return State.CANCELLED


@pytest.fixture(params=["before", "after", "late"])
def when(request: pytest.FixtureRequest) -> str:
    """Select when the child is enqueued: with its parent, while the parent is queued, or after the parent
    has finished.
    """
    name: str = request.param
    return name


@pytest.mark.slow
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("end", ENDS)
def test_child_follows_its_failure_policy_for_every_outcome_of_its_parent(
    store: Store, bed: Bed, end: str, policy: str, when: str
):
    if (end, when) == ("deleted", "late"):
        pytest.skip("the enqueue is rejected because the parent was deleted")
    need, hold = POLICIES[policy]
    parent = new(queue="parents", unique="k")
    child = after(parent.id, need=need, hold=hold)
    grandchild = after(child.id)
    act, _ = ENDS[end]
    if when == "before":
        put(store, parent, child, grandchild)
    else:
        put(store, parent)
    if when == "after":
        put(store, child, grandchild)
    if (end, policy) == ("deleted", "run"):  # The child is ready, and may read its parent's outcome.
        with pytest.raises(Refused, match="is still needed by job"):
            act(store, bed, parent.id)
    else:
        act(store, bed, parent.id)
    if when == "late":
        put(store, child, grandchild)

    expected = _expected(end, policy)
    assert state_of(store, child.id) is expected
    assert state_of(store, grandchild.id) is (State.CANCELLED if expected is State.CANCELLED else State.WAITING)
    if expected is State.CANCELLED:
        assert "skipped" in error_of(store, child.id)


# ── Dead parents, and children that wait for a retry (`hold=True`) ──
def test_child_can_wait_for_its_dead_parent_to_be_retried_successfully(store: Store):
    parent = put_new(store)
    child = after(parent, hold=True)
    put(store, child)
    worker = Worker(store)
    worker.bury(worker.take())

    assert store.retry_dead(parent, None, "ann")
    assert state_of(store, child.id) is State.WAITING
    worker.end(worker.take())

    assert state_of(store, child.id) is State.READY


def test_dependent_job_can_keep_waiting_while_its_parent_fails_repeatedly(store: Store):
    parent = put_new(store)
    child = after(parent, hold=True)
    put(store, child)
    worker = Worker(store)
    for _ in range(2):
        worker.bury(worker.take())
        assert state_of(store, child.id) is State.WAITING
        store.retry_dead(parent, None, "ann")
    store.cancel(parent, "enough", "ann", 0)

    assert state_of(store, child.id) is State.CANCELLED


def test_retrying_a_failed_parent_job_does_not_revive_its_cancelled_child(store: Store):
    parent = put_new(store)
    child = after(parent)
    put(store, child)
    worker = Worker(store)
    worker.bury(worker.take())
    store.retry_dead(parent, None, "ann")
    worker.end(worker.take())

    assert state_of(store, child.id) is State.CANCELLED


def test_retried_job_is_ready_at_once_if_its_dependency_has_succeeded(store: Store):
    parent = put_new(store)
    child = after(parent)
    put(store, child)
    worker = Worker(store, tasks=("t", "child"))
    worker.end(worker.take())
    worker.bury(worker.take())

    assert store.retry_dead(child.id, None, "ann")
    assert state_of(store, child.id) is State.READY


# ── Operations on a waiting child ──
def test_waiting_child_can_be_cancelled(store: Store):
    parent = put_new(store)
    child = after(parent, unique="c")
    put(store, child)

    assert store.cancel(child.id, "not needed", "ann", 0) is State.WAITING

    assert state_of(store, child.id) is State.CANCELLED
    worker = Worker(store)
    worker.end(worker.take())
    assert state_of(store, child.id) is State.CANCELLED


def test_purge_cancels_waiting_jobs_and_their_children(store: Store):
    parent = put_new(store)
    child = after(parent, queue="purged")
    grandchild = after(child.id)
    put(store, child, grandchild)

    assert purge_queue(store, "purged", "ann", 10) == 1
    assert [state_of(store, job.id) for job in (child, grandchild)] == [State.CANCELLED, State.CANCELLED]


def test_unique_job_can_be_replaced_or_debounced_while_waiting_for_its_parent(store: Store, bed: Bed):
    parent = put_new(store)
    first = after(parent, unique="c", task="child")
    put(store, first)
    second = after(parent, unique="c", on_conflict="replace", task="child")
    put(store, second)

    assert state_of(store, first.id) is State.CANCELLED
    assert state_of(store, second.id) is State.WAITING

    put(store, new("child", unique="c", on_conflict="debounce", debounce_us=10 * SECOND))
    worker = Worker(store)
    worker.end(worker.take())
    assert state_of(store, second.id) is State.SCHEDULED


def test_dependency_on_a_duplicate_job_is_redirected_to_the_original_job(store: Store):
    holder = put_new(store, unique="k")
    parent = new(unique="k")
    child = after(parent.id)
    assert put(store, parent, child) == [holder, child.id]
    worker = Worker(store)

    worker.end(worker.take())

    assert state_of(store, child.id) is State.READY


def test_jobs_with_dependencies_are_deduplicated_by_unique_key(store: Store):
    parent = put_new(store)
    first, second = after(parent, unique="c"), after(parent, unique="c")

    assert put(store, first, second) == [first.id, first.id]
    assert put(store, after(parent, unique="c")) == [first.id]


# ── crashes ─────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_job_dependency_survives_the_death_of_a_worker(store: Store, bed: Bed):
    parent = put_new(store)
    child = after(parent)
    put(store, child)
    lost = Worker(store)
    lost.take()
    bed.advance(1000 * SECOND)
    store.reclaim_expired()
    assert state_of(store, child.id) is State.WAITING

    worker = Worker(store)
    worker.end(worker.take())
    assert state_of(store, child.id) is State.READY


def test_maintenance_unblocks_a_dependent_job_after_its_producer_crashes(store: Store, bed: Bed):
    parent = put_new(store)
    child = after(parent)
    store.resolve_dependencies = lambda limit: 0  # type: ignore[method-assign]  # the producer dies here
    put(store, child)
    worker = Worker(store)
    worker.end(worker.take())
    assert state_of(store, child.id) is State.WAITING

    assert bed.open().resolve_dependencies(10) == 1
    assert state_of(store, child.id) is State.READY


def test_check_for_stuck_jobs_leaves_correctly_waiting_jobs_alone(store: Store):
    parent = put_new(store)
    put(store, after(parent), after(parent, hold=True))

    found = store.verify_waiting(bytes(16), 10)

    assert found.repaired == ()
    assert store.verify_waiting(found.last or b"", 10).last is None


@pytest.mark.parametrize(
    "damage",
    [
        "delete from relet.running",
        "update relet.waiting set edges = 7",
        "update relet.edge set outcome = 'moot'",
        "update relet.waiting set edges = 0",
    ],
)
def test_consistency_check_repairs_a_job_that_is_stuck_waiting_for_its_parent(store: Store, bed: Bed, damage: str):
    parent = put_new(store)
    child = after(parent, need=ParentEnd.END)
    put(store, child)
    worker = Worker(store)
    claim = worker.take()
    bed.rows(damage)
    if damage.startswith("delete"):
        bed.rows(f"delete from relet.job where id = {bed.literal(parent)}")

    assert store.verify_waiting(bytes(16), 10).repaired == (child.id,)
    worker.end(claim)

    assert state_of(store, child.id) is State.READY


# ── Data that is kept ──
def test_prune_keeps_a_finished_parent_job_until_its_child_has_finished(store: Store, bed: Bed):
    first, second = put(store, new(), new("other"))
    child = after(first, second)
    put(store, child)
    worker = Worker(store)
    worker.end(worker.take())
    bed.advance(3 * DAY)

    store.prune(DAY, DAY, 100)
    assert state_of(store, first) is State.SUCCEEDED

    worker = Worker(store, tasks=("other", "child"))
    worker.end(worker.take())
    worker.end(worker.take())
    bed.advance(3 * DAY)
    store.prune(DAY, DAY, 100)
    store.prune(DAY, DAY, 100)
    assert store.insights.job(first) is None
    assert bed.rows("select count(*) from relet.edge") == [(0,)]


def test_dependent_job_runs_with_its_own_queue_and_options(store: Store):
    parent = put_new(store)
    child = after(parent, options=Options(timeout_us=5), priority=2, queue="q", needs=("gpu=1",))
    put(store, child)
    worker = Worker(store)
    worker.end(worker.take())

    (claim,) = Worker(store, tasks=("child",), queues=("q",), offers=("gpu=1",)).claim()
    assert claim.options is not None
    assert "5" in claim.options
