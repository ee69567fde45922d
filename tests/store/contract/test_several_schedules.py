"""The runs, failures and pauses of one schedule do not affect another, and a stopped schedule causes no work."""

import pytest

from relet.clock import HOUR, MINUTE, SECOND
from relet.errors import UsageError
from relet.job.outcome import Ended
from relet.rules.schedules.schedule import Mode
from relet.store.metrics.workers import count_standby_workers
from relet.store.port.store import Store
from relet.store.port.values import Passes, SessionStats
from tests.store.beds import Bed
from tests.store.contract.test_backfill import backfill, dues
from tests.store.contract.test_continuous import start, trim
from tests.store.contract.test_schedule_edge_cases import unreadable
from tests.store.contract.test_schedules import declare, fire, fired, manual_worker, row, run, schedule
from tests.store.helpers import IDS, Worker, put_new


def fail_next_run(store: Store) -> None:
    fire(store)
    run(store, manual_worker(store), Ended.FAILURE)


def test_failed_job_of_one_schedule_does_not_affect_another_schedule(store: Store, bed: Bed):
    """Each schedule shows its own error, and a retry blocks only the schedule of that job."""
    declare(store, schedule("a"), schedule("b"))
    jobs = {firing.schedule: firing.job_id for firing in fire(store).fired}
    worker = manual_worker(store)
    for name in jobs:
        worker.bury(worker.take(), f"{name} failed")
    assert [row(store, name).error for name in "ab"] == ["a failed", "b failed"]

    store.retry_dead(jobs["a"], None, "ann")
    bed.advance(MINUTE)

    assert fired(fire(store)) == ["b"]


def test_two_schedules_due_at_the_same_time_each_create_a_job(store: Store, bed: Bed):
    declare(store, schedule("a", cron="* * * * *"), schedule("b", cron="* * * * *"))
    bed.advance(MINUTE)
    assert [fired(store.fire_due(IDS.jobs, 1)) for _ in range(3)] == [["a"], ["b"], []]


@pytest.mark.parametrize("stop", ["pause_schedule", "disable_schedule"])
def test_paused_or_disabled_schedule_does_not_run(store: Store, stop: str):
    """Not even the success of the schedule that it depends on starts it."""
    declare(store, schedule("fetch"), schedule(depends_on=("fetch",)))
    assert fired(fire(store)) == ["fetch"]
    getattr(store, stop)("report", "ann", "")

    run(store, manual_worker(store))

    assert store.next_firing() == store.now() + MINUTE
    result = fire(store)
    assert (result.fired, result.looked) == ((), 0)


def test_failing_schedule_is_not_tried_again_while_it_is_paused(store: Store, bed: Bed):
    declare(store, schedule(max_failures=1, recovers=True))
    fail_next_run(store)
    fire(store)
    store.pause_schedule("report", "ann", "")
    bed.advance(HOUR)

    assert (store.next_firing(), fire(store).looked) == (None, 0)
    store.resume_schedule("report")
    assert fired(fire(store)) == []
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]


def test_automatic_retry_of_a_failing_schedule_waits_for_its_dependency(store: Store, bed: Bed):
    declare(store, schedule("fetch", mode=Mode.TRIGGERED))
    declare(store, schedule(depends_on=("fetch",), max_failures=1, recovers=True))
    for _ in range(2):
        bed.advance(HOUR)
        assert fired(fire(store)) == []
        store.trigger_schedule("fetch", "ann", IDS.job())
        run(store, manual_worker(store))
        bed.advance(MINUTE)
        fail_next_run(store)
    assert row(store).failures == 2


def test_enabling_automatic_recovery_retries_a_schedule_disabled_by_failures(store: Store, bed: Bed):
    declare(store, schedule(every="1d", max_failures=1))
    fail_next_run(store)
    bed.advance(HOUR)
    assert fired(fire(store)) == []

    declare(store, schedule(every="1d", max_failures=1, recovers=True))
    assert fired(fire(store)) == []
    bed.advance(23 * HOUR)

    assert fired(fire(store)) == ["report"]


def test_single_failure_does_not_change_when_a_schedule_runs_next(store: Store):
    declare(store, schedule(max_failures=2))
    fail_next_run(store)
    assert row(store).due_at == store.now() + MINUTE


def test_manually_disabled_schedule_stays_disabled_despite_automatic_recovery(store: Store, bed: Bed):
    declare(store, schedule(max_failures=1, recovers=True))
    fire(store)
    store.disable_schedule("report", "ann", "retired")
    disabled_at = store.now()
    bed.advance(SECOND)

    fail_next_run(store)
    bed.advance(HOUR)

    result, found = fire(store), row(store)
    assert (result.fired, result.disabled) == ((), ())
    assert (found.disabled_at, found.disabled_by, found.disable_reason) == (disabled_at, "ann", "retired")


def test_unknown_schedule_cannot_be_resumed_or_enabled(store: Store):
    assert (store.resume_schedule("report"), store.enable_schedule("report")) == (False, False)


def test_schedule_can_be_deleted_while_workers_for_other_tasks_are_running(store: Store):
    declare(store, schedule())
    Worker(store, tasks=["resize"])
    assert store.delete_schedule("report")


def test_schedule_saved_by_a_newer_version_cannot_be_backfilled(store: Store, bed: Bed):
    declare(store, schedule())
    unreadable(bed, "report")
    with pytest.raises(UsageError, match="newer version"):
        backfill(store, store.now() - HOUR, store.now())


def test_backfill_creates_only_the_missing_runs_of_its_own_schedule_and_period(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"), schedule("other", overlap="allow"))
    times = [store.now() + n * MINUTE for n in range(4)]
    fire(store)
    bed.advance(3 * MINUTE)
    fire(store)

    for name in ("other", "report"):
        made = backfill(store, times[1], times[3], name=name)
        assert (dues(made), made.had) == (times[1:3], 0)


def test_problem_report_lists_failing_schedules_first_when_space_is_limited(store: Store):
    declare(store, schedule(every="1d"))
    fail_next_run(store)
    declare(store, schedule("healthy"))
    assert [found.definition.name for found in store.insights.problem_facts(10, 1).schedules] == ["report"]


def test_successful_iteration_of_an_always_running_job_resets_its_attempt_count(store: Store, bed: Bed):
    """A report from an earlier run of a job resets nothing."""
    current, outdated = start(store, replicas=2)
    worker = manual_worker(store)
    for claim in worker.claim():
        worker.fail(claim)
    bed.advance(MINUTE)
    store.promote(10)
    worker.claim()

    store.record_passes([Passes(worker.id, current, 2, "report", 1), Passes(worker.id, outdated, 1, "report", 1)])

    assert {lease.job_id: lease.attempt for lease in store.insights.leases()} == {current: 0, outdated: 1}


def test_schedule_ignores_a_success_reported_after_its_job_has_failed(store: Store):
    start(store, replicas=2)
    worker = manual_worker(store)
    claim = worker.take()
    worker.bury(claim)

    store.record_passes([Passes(worker.id, claim.job_id, claim.epoch, "report", 1)])

    assert (row(store).failures, row(store).successes) == (1, 0)


def test_pausing_an_always_running_task_stops_its_jobs(store: Store):
    """An unrelated job that is being cancelled at the same time makes no difference."""
    put_new(store)
    store.cancel(manual_worker(store).take().job_id, "", "ann", HOUR)
    jobs = start(store)
    store.pause_schedule("report", "ann", "")
    assert list(trim(store)) == jobs


def test_automatic_retry_of_a_disabled_schedule_is_not_cancelled(store: Store, bed: Bed):
    start(store, max_failures=1, recovers=True)
    fail_next_run(store)
    bed.advance(HOUR)
    assert fired(fire(store)) == ["report"]
    assert trim(store) == {}


def test_jobs_are_not_cancelled_when_their_schedule_cannot_be_parsed(store: Store, bed: Bed):
    start(store, replicas=2)
    bed.rows("update relet.schedule set definition = replace(definition, 'continuous', 'by the moon')")
    assert row(store).unreadable
    assert trim(store) == {}


def test_standby_worker_count_excludes_workers_that_cannot_take_a_job(store: Store, bed: Bed):
    start(store, standby=1)
    Worker(store, "running it").take()
    Worker(store, "lapsed", lease_us=SECOND)
    Worker(store, "without a seat", seat="mail")
    Worker(store, "full").renew(SessionStats(busy=10))
    store.request_worker_exit(Worker(store, "leaving").id, "drain")
    Worker(store, "free").renew(SessionStats(busy=9))
    bed.advance(2 * SECOND)

    assert count_standby_workers(store, row(store)) == 1
