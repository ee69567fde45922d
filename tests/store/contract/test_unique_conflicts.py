"""An enqueue with a taken unique key must not be lost.

Its result depends on the state of the job that holds the key.
"""

import threading

import pytest

from relet.clock import SECOND
from relet.errors import UniqueConflict
from relet.job.job import After, NewBatch, NewJob, OnConflict, Options, ParentEnd
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.rows import JobFilter
from relet.store.port.store import Store
from relet.store.port.values import Enqueued
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, Worker, ids, new, put, put_new
from tests.store.interleavings.stepping import Stepper
from tests.store.invariants import check_invariants

MINUTE = 60 * SECOND
CONFLICT_POLICIES: tuple[OnConflict, ...] = ("existing", "raise", "replace", "debounce")


def state_of(store: Store, job_id: bytes) -> State:
    row = store.insights.job(job_id)
    assert row is not None
    return row.state


def args_of(store: Store, job_id: bytes) -> str:
    row = store.insights.job(job_id)
    assert row is not None
    return row.args


def after(*parents: bytes, need: ParentEnd = ParentEnd.SUCCESS, **fields: object) -> NewJob:
    return new(after=tuple(After(parent, need) for parent in parents), **fields)  # type: ignore[arg-type]


def run_all(store: Store, bed: Bed, *, tasks: tuple[str, ...] = ("t", "child", "parent")) -> list[bytes]:
    """Run every job that can run, one after the other, and return their ids."""
    worker, ran = Worker(store, tasks=tasks), list[bytes]()
    for _ in range(20):
        bed.advance(MINUTE)
        worker.renew()
        store.resolve_dependencies(100)
        store.promote(100)
        for claim in worker.claim():
            worker.end(claim)
            ran.append(claim.job_id)
    check_invariants(bed)
    return ran


# ── The job that holds the key will not do the work ──
@pytest.mark.slow
@pytest.mark.parametrize("policy", CONFLICT_POLICIES)
@pytest.mark.parametrize("where", ["ready", "scheduled", "waiting"])
@pytest.mark.parametrize("bound", ["expires_us", "deadline_us"])
def test_expired_job_is_replaced_by_a_new_job_with_the_same_key(
    store: Store, bed: Bed, bound: str, where: str, policy: OnConflict
):
    parent = put_new(store, "parent")
    bounds = Options(unique="k", **{bound: 10 * MINUTE})
    old = {
        "ready": new(options=bounds),
        "scheduled": new(options=bounds, delay_us=5 * MINUTE),
        "waiting": after(parent, options=bounds),
    }[where]
    put(store, old)
    bed.advance(11 * MINUTE)

    young = new(unique="k", on_conflict=policy)
    assert store.enqueue([young]) == [Enqueued(young.id, True)]

    assert state_of(store, old.id) is State.CANCELLED
    assert young.id in run_all(store, bed)


def test_duplicate_enqueue_can_make_an_old_job_count_as_expired(store: Store, bed: Bed):
    """The old job has no expiry of its own, so the expiry of the new call is applied to its age."""
    put(store, new(unique="k"), new(unique="l"))
    bed.advance(11 * MINUTE)

    assert not store.enqueue([new(unique="k", expires_us=12 * MINUTE)])[0].created
    assert store.enqueue([new(unique="l", expires_us=10 * MINUTE)])[0].created


def test_unique_key_does_not_expire_while_its_job_waits_for_a_retry(store: Store, bed: Bed):
    holder = put_new(store, options=Options(unique="k", expires_us=MINUTE))
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(2 * MINUTE)

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


@pytest.mark.parametrize("many", [1, 3])
def test_enqueueing_a_duplicate_extends_the_expiry_of_the_existing_job(store: Store, bed: Bed, many: int):
    bounds = Options(unique="k", expires_us=10 * MINUTE)
    first = put_new(store, options=bounds)
    bed.advance(9 * MINUTE)
    assert store.enqueue([new(options=bounds) for _ in range(many)]) == [Enqueued(first, False)] * many
    bed.advance(9 * MINUTE)
    assert store.enqueue([new(options=bounds)]) == [Enqueued(first, False)]
    bed.advance(11 * MINUTE)

    assert store.enqueue([new(options=bounds)])[0].created


@pytest.mark.slow
@pytest.mark.parametrize("policy", CONFLICT_POLICIES)
def test_new_job_waits_until_its_cancelled_duplicate_has_stopped_running(store: Store, bed: Bed, policy: OnConflict):
    old, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()
    store.cancel(old, "not needed", "ann", 0)

    young = new(unique="k", on_conflict=policy)
    assert store.enqueue([young]) == [Enqueued(young.id, True)]

    assert worker.claim() == ()
    assert state_of(store, young.id) is State.WAITING
    worker.end(claim)
    assert run_all(store, bed) == [young.id]


def test_unique_key_is_freed_when_a_job_fails_while_being_cancelled(store: Store, bed: Bed):
    old, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()
    store.cancel(old, "not needed", "ann", 0)
    worker.fail(claim)

    assert store.enqueue([young := new(unique="k")]) == [Enqueued(young.id, True)]

    row = store.insights.job(old)
    assert row is not None
    assert (row.state, row.error) == (State.CANCELLED, "not needed")
    assert run_all(store, bed) == [young.id]


# ── Reruns ──
@pytest.mark.slow
@pytest.mark.parametrize("policy", ["existing", "replace", "debounce"])
def test_several_duplicates_of_a_running_job_cause_only_one_rerun(store: Store, bed: Bed, policy: OnConflict):
    first, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()

    answers = [
        store.enqueue([new(unique="k", on_conflict=policy, rerun=True, args=f'{{"n":{n}}}')])[0] for n in range(3)
    ]

    waiting = [row.id for row in store.insights.jobs(JobFilter(state=State.WAITING))]
    assert waiting == [answers[-1].job_id]
    assert (answers[0].created, first in waiting) == (True, False)
    assert args_of(store, waiting[0]) == '{"n":2}'
    assert worker.claim() == ()
    check_invariants(bed)
    worker.end(claim)
    assert run_all(store, bed) == waiting


def test_unique_job_can_be_rerun_several_times_in_a_row(store: Store, bed: Bed):
    put_new(store, unique="k")
    worker = Worker(store)
    for _ in range(4):
        claim = worker.take()
        assert store.enqueue([new(unique="k", rerun=True)])[0].created
        assert worker.claim() == ()
        worker.end(claim)

    worker.end(worker.take())
    assert store.enqueue([new(unique="k")])[0].created


def test_queued_rerun_of_a_unique_job_prevents_further_duplicates(store: Store, bed: Bed):
    put_new(store, unique="k")
    worker = Worker(store)
    claim = worker.take()
    follower = put(store, new(unique="k", rerun=True))[0]
    worker.end(claim)

    assert store.enqueue([new(unique="k")]) == [Enqueued(follower, False)]
    assert store.enqueue([new(unique="k"), new(unique="l")])[0] == Enqueued(follower, False)
    with pytest.raises(UniqueConflict):
        store.enqueue([new(unique="k", on_conflict="raise")])


def test_cancelling_a_queued_rerun_does_not_free_the_unique_key_of_the_running_job(store: Store, bed: Bed):
    first, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()
    store.cancel(put(store, new(unique="k", rerun=True))[0], "", "ann", 0)

    assert store.enqueue([new(unique="k")]) == [Enqueued(first, False)]
    worker.end(claim)


def test_same_rerun_request_sent_twice_creates_only_one_job(store: Store, bed: Bed):
    put_new(store, unique="k")
    worker = Worker(store)
    claim = worker.take()
    again = new(unique="k", rerun=True)

    assert store.enqueue([again]) == store.enqueue([again]) == [Enqueued(again.id, True)]
    worker.end(claim)
    assert run_all(store, bed) == [again.id]


def test_dead_job_cannot_be_retried_while_a_queued_duplicate_has_its_unique_key(store: Store):
    first, worker = put_new(store, unique="k"), Worker(store)
    claim = worker.take()
    put(store, new(unique="k", rerun=True))
    worker.bury(claim)

    with pytest.raises(UniqueConflict):
        store.retry_dead(first, None, "ann")


# ── debounce ────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_debounced_job_runs_with_latest_arguments_and_options(store: Store, bed: Bed):
    def typed(text: str, **more: object) -> NewJob:
        options = Options(unique="k", timeout_us=len(text), tags={"text": text})
        return new(
            options=options, args=f'{{"text":"{text}"}}', on_conflict="debounce", debounce_us=10 * SECOND, **more
        )

    (first,) = put(store, typed("W"))
    bed.advance(SECOND)
    assert put(store, typed("We a")) == [first]
    bed.advance(20 * SECOND)
    store.promote(10)
    assert put(store, typed("We agree.")) == [first]
    assert Worker(store).claim() == ()
    bed.advance(10 * SECOND)
    store.promote(10)

    (claim,) = Worker(store).claim()
    assert (claim.job_id, claim.args) == (first, '{"text":"We agree."}')
    assert '"timeout_us":9' in (claim.options or "")


def test_debounce_never_postpones_a_job_beyond_its_maximum_wait(store: Store, bed: Bed):
    def call() -> NewJob:
        return new(unique="k", on_conflict="debounce", debounce_us=10 * SECOND, max_wait_us=MINUTE)

    (first,) = put(store, call())
    for _ in range(59):
        bed.advance(SECOND)
        assert put(store, call()) == [first]
        assert store.promote(10) == []
    bed.advance(SECOND)
    store.promote(10)
    assert put(store, call()) == [first]

    assert ids(Worker(store).claim()) == [first]


@pytest.mark.parametrize("when", [{"delay_us": 60 * MINUTE}, {"run_at": BEGINNING + 60 * MINUTE}])
def test_debounce_does_not_move_a_job_earlier_than_its_requested_start_time(
    store: Store, bed: Bed, when: dict[str, int]
):
    def call() -> NewJob:
        return new(unique="k", on_conflict="debounce", debounce_us=10 * SECOND, max_wait_us=MINUTE, **when)  # type: ignore[arg-type]

    (first,) = put(store, call())
    bed.advance(SECOND)
    assert put(store, call()) == [first]
    bed.advance(59 * MINUTE)
    assert store.promote(10) == []
    bed.advance(MINUTE)
    store.promote(10)

    assert ids(Worker(store).claim()) == [first]


def test_new_arguments_reset_the_attempt_count_of_a_unique_job(store: Store, bed: Bed):
    """A duplicate with the same arguments leaves the count unchanged."""
    holder, worker = put_new(store, unique="k"), Worker(store)
    worker.fail(worker.take())

    put(store, new(unique="k", rerun=True))
    row = store.insights.job(holder)
    assert row is not None
    assert row.attempt == 1
    put(store, new(unique="k", rerun=True, args='{"n":1}'))
    row = store.insights.job(holder)
    assert row is not None
    assert row.attempt == 0


def test_enqueuing_a_unique_job_again_can_change_which_concurrency_limit_applies(store: Store, bed: Bed):
    store.declare_limits({"one": QueueRule(1)}, "code")
    put(store, new("other", options=Options(gates=(("one", "b", 1),))))
    holder = put_new(store, options=Options(unique="k", gates=(("one", "a", 1),)))
    assert state_of(store, holder) is State.READY

    put(store, new(options=Options(unique="k", gates=(("one", "b", 1),)), rerun=True))
    store.resolve_dependencies(10)

    assert state_of(store, holder) is State.WAITING
    assert bed.rows("select key from relet.slot") == [("b",)]
    worker = Worker(store, tasks=("t", "other"))
    worker.end(worker.take())
    assert ids(worker.claim()) == [holder]


# ── parents ─────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
@pytest.mark.parametrize("where", ["ready", "scheduled", "waiting"])
def test_existing_job_inherits_the_dependencies_of_its_duplicates(store: Store, bed: Bed, where: str):
    first, second = put_new(store, "parent"), put_new(store, "parent")
    holder = {
        "ready": new(unique="k"),
        "scheduled": new(unique="k", delay_us=SECOND),
        "waiting": after(first, unique="k"),
    }[where]
    put(store, holder)

    assert store.enqueue([after(second, unique="k")]) == [Enqueued(holder.id, False)]
    assert store.enqueue([after(second, unique="k")]) == [Enqueued(holder.id, False)]

    assert run_all(store, bed)[-1] == holder.id


def test_failed_parent_of_a_duplicate_does_not_cancel_the_original_job(store: Store, bed: Bed):
    parent, holder = put_new(store, "parent"), put_new(store, unique="k")
    put(store, after(parent, unique="k"))
    worker = Worker(store, tasks=("parent",))
    worker.bury(worker.take())

    assert run_all(store, bed) == [holder]


@pytest.mark.parametrize(("dead", "expected"), [((0,), State.READY), ((1,), State.READY), ((0, 1), State.CANCELLED)])
def test_job_enqueued_twice_runs_if_either_of_its_parents_succeeds(
    store: Store, bed: Bed, dead: tuple[int, ...], expected: State
):
    """Each enqueue call names a different parent."""
    parents = [put_new(store, f"parent{n}") for n in range(2)]
    holder, _ = (put(store, after(parent, unique="k"))[0] for parent in parents)

    for n in range(2):
        worker = Worker(store, tasks=(f"parent{n}",))
        claim = worker.take()
        assert state_of(store, holder) is State.WAITING
        worker.bury(claim) if n in dead else worker.end(claim)

    assert state_of(store, holder) is expected
    check_invariants(bed)


@pytest.mark.parametrize("is_held", [False, True])
def test_job_enqueued_twice_runs_if_one_call_had_no_dependencies(store: Store, bed: Bed, is_held: bool):
    """The first call names a parent, and that parent fails."""
    parent, worker = put_new(store, "parent"), Worker(store, tasks=("parent",))
    holder = put_new(store, after=(After(parent, ParentEnd.SUCCESS, is_held),), unique="k")
    if is_held:
        worker.bury(worker.take())

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]

    if not is_held:
        assert state_of(store, holder) is State.WAITING
        worker.bury(worker.take())
    assert state_of(store, holder) is State.READY


def test_job_enqueued_twice_runs_if_one_parent_had_already_succeeded(store: Store):
    """The parent that the other call names fails later."""
    worker, done = Worker(store, tasks=("parent",)), put_new(store, "parent")
    worker.end(worker.take())
    (holder,) = put(store, after(put_new(store, "parent"), unique="k"))

    put(store, after(done, unique="k"))
    worker.bury(worker.take())

    assert state_of(store, holder) is State.READY


@pytest.mark.parametrize(("dead", "expected"), [(1, State.READY), (0, State.CANCELLED)])
def test_job_enqueued_twice_runs_if_all_parents_of_one_call_succeed(store: Store, dead: int, expected: State):
    parents = [put_new(store, f"parent{n}") for n in range(2)]
    (holder,) = put(store, after(*parents, unique="k"))
    put(store, after(parents[0], unique="k"))

    for n in (1, 0):
        worker = Worker(store, tasks=(f"parent{n}",))
        worker.bury(worker.take()) if n == dead else worker.end(worker.take())

    assert state_of(store, holder) is expected


@pytest.mark.parametrize(("need", "expected"), [(ParentEnd.FAILURE, State.READY), (ParentEnd.SUCCESS, State.CANCELLED)])
def test_job_enqueued_twice_runs_after_a_failed_parent_if_one_call_allows_it(
    store: Store, need: ParentEnd, expected: State
):
    parent, worker = put_new(store, "parent"), Worker(store, tasks=("parent",))
    holder = after(parent, unique="k")
    put(store, holder, after(parent, need=need, unique="k"))

    worker.bury(worker.take())

    assert state_of(store, holder.id) is expected


def test_running_job_cannot_be_given_a_new_dependency(store: Store, bed: Bed):
    """A duplicate that names an unfinished parent is refused, unless it asks for a rerun."""
    old = put_new(store, "parent")
    worker = Worker(store, tasks=("parent",))
    worker.end(worker.take())
    bed.advance(SECOND)
    parent, holder = put_new(store, "parent"), put_new(store, unique="k")
    mine = Worker(store)
    claim = mine.take()

    assert store.enqueue([after(old, unique="k")]) == [Enqueued(holder, False)]
    with pytest.raises(UniqueConflict, match="is already running"):
        put(store, after(parent, unique="k"))
    (again,) = put(store, after(parent, unique="k", rerun=True))
    mine.end(claim)
    assert state_of(store, again) is State.WAITING
    assert run_all(store, bed) == [parent, again]


def test_duplicate_job_is_still_enqueued_if_it_depends_on_the_original(store: Store, bed: Bed):
    first = put_new(store, unique="k")
    between = after(first, task="child")
    put(store, between)

    last = after(between.id, unique="k")
    assert store.enqueue([last]) == [Enqueued(last.id, True)]

    assert run_all(store, bed) == [first, between.id, last.id]


def test_enqueueing_the_same_chain_again_does_not_query_dependencies_for_every_job(store: Store, bed: Bed):
    def chained() -> list[NewJob]:
        jobs = [new(unique="0")]
        for n in range(1, 20):
            jobs.append(after(jobs[-1].id, unique=f"{n}"))
        return jobs

    first, seen_by = put(store, *chained()), Stepper(store)
    assert put(store, *chained()) == first
    assert seen_by.statements.count("edge_up") < len(first)


def test_jobs_in_one_chain_are_not_dropped_as_duplicates_of_each_other(store: Store, bed: Bed):
    jobs = [new(unique="k")]
    for n in range(1, 5):
        jobs.append(after(jobs[-1].id, task="t" if n % 2 == 0 else "child", unique="k" if n % 2 == 0 else None))

    assert store.enqueue(jobs) == [Enqueued(job.id, True) for job in jobs]

    assert run_all(store, bed) == [job.id for job in jobs]


# ── Children and batches of the job that holds the key ──
def test_child_of_a_replaced_job_waits_for_the_replacement_job(store: Store, bed: Bed):
    old = put_new(store, unique="k")
    child = after(old, task="child")
    put(store, child)

    young = put_new(store, unique="k", on_conflict="replace")

    assert run_all(store, bed) == [young, child.id]


def test_repeating_an_enqueue_is_safe_after_a_dependency_was_replaced(store: Store, bed: Bed):
    """The child is enqueued again because the reply to the first enqueue was lost."""
    old = put_new(store, unique="k")
    child = after(old, task="child")
    put(store, child)
    young = put_new(store, unique="k", on_conflict="replace")

    assert store.enqueue([child]) == [Enqueued(child.id, True)]

    assert run_all(store, bed) == [young, child.id]


def test_child_job_waits_for_the_replacement_when_its_parent_is_replaced(store: Store, bed: Bed):
    jobs = [new(unique="k", on_conflict="replace") for _ in range(3)]
    child = after(jobs[0].id, task="child")

    put(store, *jobs, child)

    assert run_all(store, bed) == [jobs[-1].id, child.id]


def test_replacement_of_a_unique_job_takes_its_place_in_the_batch(store: Store, bed: Bed):
    batch = NewBatch(IDS.job())
    member = new(options=Options(unique="k", batch=batch.id.hex()))
    done = after(batch.id, task="child")
    store.enqueue([member, done], [batch])

    young = put_new(store, unique="k", on_conflict="replace")

    assert run_all(store, bed) == [young, done.id]
    row = store.insights.batch(batch.id)
    assert row is not None
    assert (row.total, row.succeeded, row.cancelled) == (1, 1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("alone", [True, False])
def test_batch_containing_a_duplicate_job_waits_for_the_original_job(store: Store, bed: Bed, alone: bool):
    holder = put_new(store, "parent", unique="k")
    batch = NewBatch(IDS.job())
    of_batch = [new("parent", options=Options(unique="k", batch=batch.id.hex()))]
    if not alone:
        of_batch.append(new(options=Options(batch=batch.id.hex())))
    done = after(batch.id, task="child")
    store.enqueue([*of_batch, done], [batch])

    ran = run_all(store, bed, tasks=("t", "child"))
    assert done.id not in ran
    assert run_all(store, bed) == [holder, done.id]


# ── Concurrent calls ──
def test_concurrent_enqueues_of_a_unique_job_never_lose_the_latest_arguments(bed: Bed):
    """A worker runs jobs meanwhile. No call may be deduplicated into a run that started before the call."""
    received: list[int] = []
    lock = threading.Lock()
    requested = 0

    def request_reruns() -> None:
        nonlocal requested
        store = bed.open()
        for _ in range(8):
            with lock:
                requested += 1
                args = f'{{"n":{requested}}}'
                store.enqueue([new(unique="k", rerun=True, args=args)])

    def work() -> None:
        worker = Worker(bed.open())
        while not done.is_set():
            for claim in worker.claim():
                received.append(int(claim.args[5:-1]))
                worker.end(claim)

    done = threading.Event()
    producers, working = [threading.Thread(target=request_reruns) for _ in range(3)], threading.Thread(target=work)
    for thread in (*producers, working):
        thread.start()
    for thread in producers:
        thread.join()
    done.set()
    working.join()
    store = bed.open()
    store.resolve_dependencies(100)
    rest = Worker(store)
    while claims := rest.claim():
        for claim in claims:
            received.append(int(claim.args[5:-1]))
            rest.end(claim)

    assert received == sorted(received)
    assert received[-1] == requested == 24
    check_invariants(bed)


def test_postponed_job_still_prevents_duplicates_after_its_original_expiry_time(store: Store, bed: Bed):
    holder = put_new(store, unique="k")
    store.snooze(holder, BEGINNING + 20 * MINUTE)
    bed.advance(15 * MINUTE)

    assert store.enqueue([new(unique="k", expires_us=10 * MINUTE, rerun=True)]) == [Enqueued(holder, False)]
    bed.advance(15 * MINUTE)
    assert store.enqueue([new(unique="k", expires_us=10 * MINUTE)]) == [Enqueued(holder, False)]
