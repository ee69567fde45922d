"""Continuous schedules: recording passes (successful iterations of a job), and cancelling jobs that are no longer
needed.
"""

import pytest
from msgspec.structs import replace

from relet.clock import MINUTE, SECOND
from relet.job.job import Claim, Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.rules.schedules.schedule import Mode, Schedule
from relet.store.port.store import Store
from relet.store.port.values import Passes
from tests.store.beds import Bed
from tests.store.contract.test_budgets import budget, cost_update
from tests.store.contract.test_schedules import declare, fire, manual_worker, row, schedule, state
from tests.store.helpers import Worker, decide

GRACE = SECOND


def continuous(**fields: object) -> Schedule:
    return schedule(mode=Mode.CONTINUOUS, **fields)


def start(store: Store, **fields: object) -> list[bytes]:
    """Declare and fire a continuous schedule, and return the ids of its jobs."""
    declare(store, continuous(**fields))
    return [firing.job_id for firing in fire(store).fired]


def trim(store: Store) -> dict[bytes, str]:
    return {one.job_id: one.reason for one in store.trim_schedules(GRACE)}


def cancel_requests(worker: Worker) -> dict[bytes, str]:
    """Return the reasons of the worker's pending cancel requests, by job id."""
    return {control.job_id: control.reason for control in worker.renew().controls}


def test_successful_iterations_reset_the_failure_count_of_a_looping_task(store: Store, bed: Bed):
    worker = manual_worker(store)
    start(store)
    worker.bury(worker.take())
    bed.advance(SECOND)
    fire(store)
    assert row(store).failures == 1
    claim = worker.take()
    store.record_passes([Passes(worker.id, claim.job_id, claim.epoch, "report", 3)])
    found = row(store)
    assert (found.failures, found.successes, found.live) == (0, 3, (claim.job_id,))
    assert found.success_at == store.now()


def test_store_ignores_successes_that_a_continuous_job_reports_after_it_has_ended(store: Store):
    worker = manual_worker(store)
    start(store)
    claim = worker.take()
    worker.bury(claim)
    store.record_passes([Passes(worker.id, claim.job_id, claim.epoch, "report", 3)])
    found = row(store)
    assert (found.failures, found.successes, found.success_at) == (1, 0, None)


def test_successful_iteration_of_a_looping_task_triggers_the_schedules_that_depend_on_it(store: Store):
    worker = manual_worker(store)
    start(store)
    declare(store, schedule("after", depends_on=("report",)))
    assert fire(store).fired == ()
    claim = worker.take()
    store.record_passes([Passes(worker.id, claim.job_id, claim.epoch, "report", 1)])
    assert [firing.schedule for firing in fire(store).fired] == ["after"]


def test_successful_iteration_resets_the_crash_count_of_a_looping_job(store: Store):
    (job_id,) = start(store)
    for death in range(10):
        worker = manual_worker(store)
        claim = worker.take()
        assert claim.counters.suspicions == (1 if death else 0)
        store.record_passes([Passes(worker.id, job_id, claim.epoch, "report", 1)])
        store.reclaim(worker.id, "its process is gone")
    assert state(store, job_id) is State.READY


def test_former_owner_of_a_job_cannot_reset_its_crash_count(store: Store):
    """The worker reports a successful iteration after the job was taken from it."""
    (job_id,) = start(store)
    first = manual_worker(store)
    claim = first.take()
    store.reclaim(first.id, "its process is gone")
    second = manual_worker(store)
    second.take()
    store.record_passes([Passes(first.id, job_id, claim.epoch, "report", 1)])
    store.reclaim(second.id, "its process is gone")
    assert manual_worker(store).take().counters.suspicions == 2


@pytest.mark.parametrize("stop", ["disable", "pause"])
def test_stopping_an_always_running_task_cancels_its_jobs_and_resuming_it_creates_new_ones(
    store: Store, bed: Bed, stop: str
):
    runs = start(store, replicas=2)
    worker = manual_worker(store)
    claim = worker.take()
    assert trim(store) == {}
    if stop == "disable":
        store.disable_schedule("report", "ann", "broken")
        reason = "routine 'report' was disabled by ann: broken"
    else:
        store.pause_schedule("report", "ann", "")
        reason = "routine 'report' was paused by ann: no reason given"
    assert trim(store) == dict.fromkeys(runs, reason)
    assert cancel_requests(worker) == {claim.job_id: reason}
    assert trim(store) == {}, "each is asked once"
    other = next(job_id for job_id in runs if job_id != claim.job_id)
    assert state(store, other) is State.CANCELLED
    _ = store.enable_schedule("report") or store.resume_schedule("report")
    assert len(fire(store).fired) == 1, "the one that has not ended yet still counts"
    bed.advance(SECOND)
    assert trim(store) == {}


def test_deleting_an_always_running_schedule_cancels_its_jobs(store: Store):
    runs = start(store, replicas=2)
    store.delete_schedule("report")
    assert [state(store, job_id) for job_id in runs] == [State.CANCELLED] * 2


def test_lowering_the_number_of_replicas_of_an_always_running_task_cancels_its_newest_jobs(store: Store):
    runs = sorted(start(store, replicas=3))
    declare(store, continuous(replicas=1))
    assert trim(store) == dict.fromkeys(runs[1:], "routine 'report' allows only 1 at once")
    assert trim(store) == {}
    assert state(store, runs[0]) is State.READY


@pytest.mark.parametrize("field", [{"queue": "other"}, {"priority": 2}, {"task": "u"}, {"args": '{"n":1}'}])
def test_changing_the_definition_of_an_always_running_task_replaces_its_job(
    store: Store, bed: Bed, field: dict[str, object]
):
    (old,) = start(store)
    declare(store, replace(continuous(), **field))
    assert trim(store) == {old: "routine 'report' has a new definition"}
    bed.advance(SECOND)
    (new,) = fire(store).fired
    assert trim(store) == {}
    assert row(store).live == (new.job_id,)


def test_job_of_an_always_running_task_is_cancelled_when_the_task_becomes_periodic(store: Store):
    (old,) = start(store)
    declare(store, schedule())
    assert trim(store) == {old: "routine 'report' is no longer continuous"}


def test_disabling_an_ordinary_timed_schedule_does_not_cancel_its_existing_job(store: Store):
    declare(store, schedule())
    fire(store)
    store.disable_schedule("report", "ann", "broken")
    assert trim(store) == {}


BUDGET_TARGETS: dict[str, dict[str, str]] = {
    "paused queue": {},
    "closed queue": {"on_exceeded": "reject"},
    "paused limit": {"queue": "", "limit": "llm"},
}


def overspend(store: Store, target: str) -> tuple[Worker, Claim]:
    """Start a continuous job, and let it use up a budget."""
    budget(store, "1 USD/day", **BUDGET_TARGETS[target])
    store.declare_limits({"llm": QueueRule(1)}, "code")
    start(store, options=Options(gates=(("llm", "", 1),)))
    worker = manual_worker(store)
    claim = worker.take()
    assert trim(store) == {}
    worker.turn(updates=cost_update(claim, "1"))
    return worker, claim


@pytest.mark.parametrize("target", BUDGET_TARGETS)
def test_used_up_budget_stops_a_continuous_job_until_it_is_lifted(store: Store, bed: Bed, target: str):
    worker, claim = overspend(store, target)

    assert trim(store) == cancel_requests(worker) == {claim.job_id: "budget 'claude' is used up"}

    worker.turn([decide(claim, Ended.CANCEL)])
    bed.advance(2 * SECOND)
    fire(store)
    assert (worker.claim(), trim(store), row(store).failures) == ((), {}, 0)

    store.lift_budget("claude", "", "ann")
    bed.advance(2 * SECOND)
    fire(store)
    worker.take()
    assert trim(store) == {}


@pytest.mark.parametrize("target", BUDGET_TARGETS)
def test_resume_does_not_let_a_continuous_job_exceed_its_budget(store: Store, target: str):
    _, claim = overspend(store, target)
    _ = store.resume_limit("llm", "", "ann") if target == "paused limit" else store.resume_queue("default")
    assert trim(store) == {claim.job_id: "budget 'claude' is used up"}


def test_continuous_job_keeps_running_while_only_an_operator_has_paused_its_queue(store: Store):
    budget(store, "1 USD/day")
    start(store)
    manual_worker(store).take()
    store.pause_queue("default", "ann", "", None)
    assert trim(store) == {}


def test_budget_that_closes_its_queue_cancels_a_continuous_job_that_waits_for_a_retry(store: Store, bed: Bed):
    worker, claim = overspend(store, "closed queue")
    worker.turn([decide(claim, Ended.FAILURE)])
    assert state(store, claim.job_id) is State.SCHEDULED

    assert trim(store) == {claim.job_id: "budget 'claude' is used up"}

    bed.advance(MINUTE)
    fire(store)
    assert (worker.claim(), trim(store), row(store).failures) == ((), {}, 0)


@pytest.mark.parametrize("target", ["paused queue", "paused limit"])
def test_budget_that_pauses_leaves_a_continuous_job_to_wait_for_its_retry(store: Store, target: str):
    worker, claim = overspend(store, target)
    worker.turn([decide(claim, Ended.FAILURE)])
    assert trim(store) == {}
