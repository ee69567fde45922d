"""A schedule fires each due time once, however many workers poll it.

These tests also cover the reasons for not firing.
"""

from itertools import pairwise
from typing import Any

import pytest

from relet.clock import DAY, HOUR, SECOND
from relet.errors import NotFound, Refused, UsageError
from relet.job.job import Options, options_of
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.rows import ScheduleRow
from relet.store.port.store import Store
from relet.store.port.values import DeclareResult, FiringRound, ReassignedRoutine
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, put_new

MINUTE = 60 * SECOND


def schedule(
    name: str = "report",
    *,
    every: Any = 60,
    cron: str = "",
    tz: str = "UTC",
    catchup: Any = "latest",
    **fields: Any,
) -> Schedule:
    mode = fields.pop("mode", Mode.SCHEDULED)
    rule = None
    if mode is Mode.SCHEDULED:
        rule = Recurrence.of(cron=cron, tz=tz, catchup=catchup) if cron else Recurrence.of(every=every, catchup=catchup)
    about = {"kind": ScheduleKind.ROUTINE, "task": "t", **fields}
    return Schedule(name=name, mode=mode, rule=rule, **about)


def manual_worker(store: Store, **fields: Any) -> Worker:
    """Return a worker whose lease does not expire during these tests."""
    return Worker(store, lease_us=1_000 * DAY, **fields)


def declare(store: Store, *schedules: Schedule) -> None:
    store.declare_schedules(schedules, "code")


def fire(store: Store) -> FiringRound:
    return store.fire_due(IDS.jobs, 100)


def fired(result: FiringRound) -> list[str]:
    return [firing.schedule for firing in result.fired]


def row(store: Store, name: str = "report") -> ScheduleRow:
    found = store.insights.schedule(name)
    assert found is not None
    return found


def state(store: Store, job_id: bytes) -> State:
    found = store.insights.job(job_id)
    assert found is not None
    return found.state


def run(store: Store, worker: Worker, ended: Ended = Ended.SUCCESS) -> bytes:
    """Run the next job with the given outcome and return its id."""
    claim = worker.take()
    worker.end(claim, ended) if ended is not Ended.FAILURE else worker.bury(claim)
    return claim.job_id


def test_interval_schedule_fires_on_creation_and_after_each_interval(store: Store, bed: Bed):
    declare(store, schedule())
    worker = manual_worker(store)
    at = store.now()
    for n in range(4):
        (firing,) = fire(store).fired
        assert at + n * MINUTE <= firing.due_at <= store.now()
        assert fired(fire(store)) == []
        assert run(store, worker) == firing.job_id
        bed.advance(MINUTE)
    dues = [found.due_at for found in store.insights.firings("report")]
    assert [one - two for one, two in pairwise(dues)] == [MINUTE] * 3


def test_new_cron_schedule_does_not_fire_before_its_first_due_time(store: Store, bed: Bed):
    declare(store, schedule(cron="0 0 * * *"))
    assert fired(fire(store)) == []
    soonest = store.next_firing()
    assert soonest is not None
    assert soonest % DAY == 0
    bed.advance(DAY)
    assert [firing.due_at for firing in fire(store).fired] == [soonest]


def test_two_schedulers_create_only_one_job_for_each_scheduled_time(store: Store, other: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    results = [fire(store), fire(other)]
    for _ in range(5):
        bed.advance(MINUTE)
        results += [fire(other), fire(store)]
    firings = [(firing.schedule, firing.due_at) for result in results for firing in result.fired]
    assert len(firings) == 6
    assert len(set(firings)) == 6


@pytest.mark.slow
def test_setting_clock_back_neither_repeats_nor_skips_due_times(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    dues: list[int] = []
    for jump in (0, 0, -3 * HOUR, 0, 2 * HOUR, 0, 0):
        bed.jump(jump)
        for _ in range(70):
            dues += [firing.due_at for firing in fire(store).fired]
            bed.advance(MINUTE)
    assert len(dues) == len(set(dues))
    first = min(dues)
    last_leg = [at for at in dues if at > max(dues) - 60 * MINUTE]
    assert len(last_leg) == 60
    assert all((at - first) % MINUTE == 0 for at in dues)


def test_schedule_keeps_firing_after_a_clock_that_was_a_year_ahead_is_corrected(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    assert fired(fire(store)) == ["report"]
    bed.jump(365 * DAY)
    assert fired(fire(store)) == ["report"]
    bed.jump(-365 * DAY)
    bed.advance(MINUTE)
    soonest = store.next_firing()
    assert soonest is not None
    assert soonest <= store.now()
    fire(store)
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]


@pytest.mark.parametrize(("catchup", "number"), [("latest", 1), (3, 3), ("skip", 0)])
def test_catchup_setting_decides_how_many_missed_runs_are_made_up(store: Store, bed: Bed, catchup: Any, number: int):
    declare(store, schedule(every=3600, catchup=catchup))
    worker = manual_worker(store)
    fire(store)
    run(store, worker)
    bed.advance(10 * HOUR + 30 * MINUTE)
    result = fire(store)
    assert len(result.fired) == number
    if number:
        job = store.insights.job(result.fired[0].job_id)
        assert job is not None
        assert job.options is not None
        assert f'"report",{result.fired[0].due_at}' in job.options
        assert f",{10 - number}," in job.options  # The number of missed due times that get no run.


def test_jobs_that_make_up_for_missed_runs_run_one_after_another(store: Store, bed: Bed):
    declare(store, schedule(every=3600, catchup=3))
    worker = manual_worker(store)
    fire(store)
    run(store, worker)
    bed.advance(5 * HOUR)
    result = fire(store)
    assert [state(store, firing.job_id) for firing in result.fired] == [State.READY, State.WAITING, State.WAITING]
    assert [run(store, worker) for _ in result.fired] == [firing.job_id for firing in result.fired]


def test_schedule_skips_a_run_while_the_previous_run_is_unfinished(store: Store, bed: Bed):
    declare(store, schedule())
    worker = manual_worker(store)
    fire(store)
    claim = worker.take()
    bed.advance(MINUTE)
    result = fire(store)
    assert (result.fired, [name for name, *_ in result.passed]) == ((), ["report"])
    worker.end(claim)
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]
    assert [found.cause for found in store.insights.firings("report")] == [
        "due",
        "the previous run had not finished",
        "due",
    ]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_schedule_makes_up_missed_runs_only_after_its_current_run_finishes(store: Store, bed: Bed, overlap: Any):
    declare(store, schedule(every=5, catchup=3, overlap=overlap))
    worker = manual_worker(store)
    (left,) = fire(store).fired
    bed.advance(HOUR)
    result = fire(store)
    assert (len(result.fired), result.passed) == (3, ())
    assert [state(store, firing.job_id) for firing in result.fired] == [State.WAITING] * 3
    bed.advance(5 * SECOND)
    again = fire(store)
    assert (again.fired, len(again.passed)) == ((), 1), "the overlap policy applies to due times that were not missed"
    assert [run(store, worker) for _ in range(4)] == [firing.job_id for firing in (left, *result.fired)]


def test_schedule_that_queues_overlapping_runs_keeps_at_most_one_waiting(store: Store, bed: Bed):
    declare(store, schedule(overlap="queue"))
    worker = manual_worker(store)
    fire(store)
    claim = worker.take()
    bed.advance(MINUTE)
    (second,) = fire(store).fired
    assert state(store, second.job_id) is State.WAITING
    bed.advance(MINUTE)
    assert fire(store).fired == ()
    worker.bury(claim)
    assert worker.take().job_id == second.job_id


def test_next_run_is_not_skipped_when_the_previous_run_is_being_cancelled(store: Store, bed: Bed):
    declare(store, schedule())
    worker = manual_worker(store)
    (first,) = fire(store).fired
    worker.take()
    store.cancel(first.job_id, "it hangs", "ann", 0)
    bed.advance(MINUTE)

    (second,) = fire(store).fired
    assert state(store, second.job_id) is State.WAITING, "it waits for the end of the other one"
    bed.advance(MINUTE)
    assert fire(store).fired == ()


def test_schedule_with_overlap_set_to_allow_runs_its_jobs_concurrently(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    for _ in range(3):
        fire(store)
        bed.advance(MINUTE)
    assert len(manual_worker(store).claim()) == 3
    assert len(row(store).live) == 3


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.FAILURE, Ended.CANCEL])
def test_schedule_records_the_outcome_of_its_job(store: Store, ended: Ended):
    declare(store, schedule())
    fire(store)
    job_id = run(store, manual_worker(store), ended)
    found = row(store)
    assert found.live == ()
    assert found.ended_at is not None
    assert (found.successes, found.failures) == (int(ended is Ended.SUCCESS), int(ended is Ended.FAILURE))
    assert (found.success_at is not None) is (ended is Ended.SUCCESS)
    assert found.error == ("broken" if ended is Ended.FAILURE else None)
    (firing,) = store.insights.firings("report")
    assert (firing.job_id, firing.outcome) == (job_id, state(store, job_id).value)


def test_schedule_skips_its_next_run_while_the_previous_job_waits_for_a_retry(store: Store, bed: Bed):
    declare(store, schedule())
    fire(store)
    worker = manual_worker(store)
    worker.fail(worker.take())
    assert len(row(store).live) == 1
    bed.advance(MINUTE)
    assert fire(store).fired == ()


def test_triggering_a_disabled_schedule_reports_why_it_was_disabled(store: Store):
    declare(store, schedule())
    store.disable_schedule("report", "ann", "")
    assert store.trigger_schedule("report", "ann", IDS.job()).refusal == "it is disabled by ann. Enable it first"
    store.disable_schedule("report", "ann", "enough")
    assert (
        store.trigger_schedule("report", "ann", IDS.job()).refusal == "it is disabled by ann: enough. Enable it first"
    )


def test_schedule_is_disabled_after_consecutive_failures_until_it_is_enabled_again(store: Store, bed: Bed):
    declare(store, schedule(max_failures=3))
    worker = manual_worker(store)
    for ended in (Ended.FAILURE, Ended.FAILURE, Ended.SUCCESS, Ended.FAILURE, Ended.FAILURE, Ended.FAILURE):
        assert row(store).disabled_at is None
        fire(store)
        run(store, worker, ended)
        bed.advance(MINUTE)
    found = row(store)
    assert (found.failures, found.disabled_by, found.disable_reason) == (3, "relet", "its last 3 runs failed")
    assert fire(store) == FiringRound(disabled=(("report", "its last 3 runs failed"),), looked=1)
    assert store.next_firing() is None
    assert "disabled by relet: its last 3 runs failed" in store.trigger_schedule("report", "ann", IDS.job()).refusal

    assert store.enable_schedule("report")
    assert not store.enable_schedule("report")
    found = row(store)
    assert (found.failures, found.disabled_at) == (0, None)
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]


def test_schedule_waits_for_its_dependency_to_succeed_before_every_run(store: Store, bed: Bed):
    declare(store, schedule("fetch", queue="f"), schedule("process", queue="p", depends_on=("fetch",)))
    fetcher, processor = manual_worker(store, queues=["f"]), manual_worker(store, queues=["p"])
    assert fired(fire(store)) == ["fetch"]
    assert row(store, "process").unmet == ("fetch",)
    run(store, fetcher, Ended.FAILURE)
    assert store.next_firing() != store.now()
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["fetch"]
    run(store, fetcher)
    assert store.next_firing() is not None
    assert fired(fire(store)) == ["process"]
    run(store, processor)
    bed.advance(MINUTE)
    assert fired(fire(store)) == ["fetch"]
    assert len(row(store, "process").live) == 0


def test_manual_trigger_creates_exactly_one_job_or_explains_why_it_was_refused(store: Store):
    declare(
        store,
        schedule(mode=Mode.TRIGGERED),
        schedule("fetch"),
        schedule("process", mode=Mode.TRIGGERED, depends_on=("fetch",)),
    )
    assert store.trigger_schedule("report", "ann", mine := IDS.job()).job_id == mine
    assert store.trigger_schedule("report", "ann", mine).job_id == mine
    assert len(row(store).live) == 1
    assert store.trigger_schedule("report", "ann", IDS.job()).refusal == "its last run has not finished"
    assert store.trigger_schedule("process", "ann", IDS.job()).refusal == "fetch has not succeeded since its last run"
    forced = store.trigger_schedule("process", "ann", IDS.job(), force=True)
    assert forced.job_id is not None
    assert [found.cause for found in store.insights.firings("process")] == ["triggered by ann"]
    with pytest.raises(NotFound, match="There is no schedule 'nobody'"):
        store.trigger_schedule("nobody", "ann", IDS.job())


def test_paused_schedule_neither_fires_nor_catches_up_later(store: Store, bed: Bed):
    declare(store, schedule(catchup=10))
    assert store.pause_schedule("report", "ann", "night")
    bed.advance(5 * MINUTE)
    assert (store.next_firing(), fire(store)) == (None, FiringRound())
    assert store.trigger_schedule("report", "ann", IDS.job()).job_id is not None
    run(store, manual_worker(store))
    assert store.resume_schedule("report")
    assert not store.resume_schedule("report")
    assert fire(store).fired == ()
    bed.advance(MINUTE)
    assert len(fire(store).fired) == 1


def test_always_running_task_starts_a_new_job_when_one_of_its_jobs_ends(store: Store, bed: Bed):
    declare(store, schedule(mode=Mode.CONTINUOUS, replicas=2))
    worker = manual_worker(store)
    assert len(fire(store).fired) == 2
    assert fire(store).fired == ()
    first, second = worker.claim()
    worker.bury(first)
    bed.advance(SECOND)
    assert len(fire(store).fired) == 1
    assert len(row(store).live) == 2
    store.disable_schedule("report", "ann", "enough")
    worker.end(second)
    bed.advance(SECOND)
    assert fire(store).fired == ()


def test_defining_a_schedule_again_with_or_without_changes_keeps_its_run_history(store: Store, bed: Bed):
    declare(store, schedule())
    fire(store)
    run(store, manual_worker(store))
    assert store.declare_schedules([schedule()], "code") == DeclareResult(0)
    assert row(store).revision == 1
    assert store.declare_schedules([schedule(every=3600)], "code") == DeclareResult(1)
    found = row(store)
    assert (found.revision, found.successes) == (2, 1)
    bed.advance(MINUTE)
    assert fire(store).fired == ()
    bed.advance(HOUR)
    assert fired(fire(store)) == ["report"]


@pytest.mark.parametrize("after", [{"every": 60, "catchup": 3}, {"every": 90}, {"cron": "0 0 1 1 *"}])
def test_schedule_still_catches_up_on_missed_runs_after_its_timing_changes(
    store: Store, bed: Bed, after: dict[str, Any]
):
    declare(store, schedule(every=60))
    fire(store)
    run(store, manual_worker(store))
    bed.advance(3 * MINUTE)  # No worker polls during this time.
    store.declare_schedules([schedule(**after)], "code")
    due = fire(store).fired
    assert len(due) == (3 if "catchup" in after else 1)
    found = store.insights.job(due[0].job_id)
    assert found is not None
    assert options_of(found.options).fire.missed == 3 - len(due)
    assert fire(store).fired == ()


def test_schedule_defined_in_code_and_one_added_at_runtime_cannot_overwrite_each_other(store: Store):
    declare(store, schedule())
    theirs = Schedule(name="report", kind=ScheduleKind.SCHEDULE, mode=Mode.TRIGGERED, task="t")
    with pytest.raises(Refused, match=r"a routine named 'report' \(a periodic task"):
        store.put_schedule(theirs, "ann")
    assert store.delete_schedule("report")
    assert not store.delete_schedule("report")
    assert store.put_schedule(theirs, "ann")
    declared = store.declare_schedules([schedule("before"), schedule(), schedule("then")], "code")
    assert (declared.changed, declared.taken) == (2, ())
    assert [name for name, _ in declared.refused] == ["report"]
    assert "a schedule named 'report', which ann added at run time" in declared.refused[0][1]
    assert (row(store).definition, row(store, "then").changed_by) == (theirs, "code")


def test_schedule_cannot_be_deleted_while_a_live_worker_defines_it_in_code(store: Store):
    worker = manual_worker(store)
    declare(store, schedule())
    with pytest.raises(Refused, match=r"worker .* would declare it again"):
        store.delete_schedule("report")
    store.end_session(worker.id, "stopped")
    assert store.delete_schedule("report")


@pytest.mark.slow
def test_app_is_warned_when_it_overwrites_a_schedule_of_the_same_name_from_another_app(store: Store):
    declare(store, schedule())
    assert store.declare_schedules([schedule(task="ours")], "code") == DeclareResult(
        1
    )  # No live worker knows the previous task.
    manual_worker(store, tasks=("ours",))
    theirs = schedule(task="theirs")
    assert store.declare_schedules([theirs], "worker-2").taken == (
        ReassignedRoutine("report", "theirs", "ours", "code"),
    )
    assert store.declare_schedules([theirs], "worker-2") == DeclareResult(0)
    assert row(store).definition.task == "theirs"


def test_deleting_a_schedule_cancels_its_queued_run(store: Store):
    declare(store, schedule(kind=ScheduleKind.SCHEDULE))
    (firing,) = fire(store).fired
    store.delete_schedule("report")
    assert store.insights.job(firing.job_id).state == "cancelled"
    assert store.insights.schedule("report") is None


def test_schedule_lists_a_manually_retried_job_as_unfinished(store: Store, bed: Bed):
    declare(store, schedule())
    fire(store)
    worker = manual_worker(store)
    job_id = run(store, worker, Ended.FAILURE)
    assert store.retry_dead(job_id, None, "ann")
    assert row(store).live == (job_id,)
    run(store, worker)
    assert (row(store).live, row(store).failures) == ((), 0)


def test_schedule_counts_its_job_as_finished_when_it_is_cancelled_before_starting(store: Store):
    declare(store, schedule())
    (firing,) = fire(store).fired
    store.cancel(firing.job_id, "no", "ann", 0)
    assert row(store).live == ()
    assert store.insights.firings("report")[0].outcome == "cancelled"


def test_schedule_still_counts_its_job_as_unfinished_after_the_worker_dies(store: Store):
    declare(store, schedule())
    fire(store)
    worker = manual_worker(store)
    claim = worker.take()
    assert (row(store).state, row(store).running, row(store).queued) == ("running", (claim.job_id,), ())
    store.reclaim(worker.id, "gone")
    assert row(store).live == (claim.job_id,)
    assert (row(store).state, row(store).running, row(store).queued) == ("queued", (), (claim.job_id,))
    assert run(store, manual_worker(store)) == claim.job_id
    assert row(store).live == ()


def test_schedule_with_closed_queue_is_skipped_without_blocking_others(store: Store):
    declare(store, schedule(queue="shut"), schedule("other"))
    store.close_queue("shut", "ann", "")
    result = fire(store)
    assert fired(result) == ["other"]
    assert [(name, because) for name, _, because in result.passed] == [("report", "its queue was closed")]


def test_schedule_with_an_unknown_time_zone_does_not_stop_other_schedules(store: Store, bed: Bed):
    declare(store, schedule(cron="0 0 * * *"), schedule("other"))
    bed.advance(DAY)
    for table in ("schedule",):
        bed.rows(
            f'update relet.{table} set definition = replace(definition, \'"cron":"0 0 * * *"\', '
            '\'"cron":"0 0 * * *","tz":"Mars/Olympus"\') where name = \'report\''
        )
    result = fire(store)
    assert fired(result) == ["other"]
    ((name, error),) = result.unreadable
    assert (name, "Mars/Olympus" in error) == ("report", True)
    found = row(store)
    assert found.progress.next_at is not None
    assert found.progress.next_at <= store.now()


def test_schedule_saved_by_a_newer_version_does_not_stop_other_schedules(store: Store, bed: Bed):
    declare(store, schedule(), schedule("other"))
    bed.rows(
        "update relet.schedule set definition = replace(definition, '\"scheduled\"', '\"by the moon\"') where name = 'report'"
    )
    result = fire(store)
    assert fired(result) == ["other"]
    assert [name for name, _ in result.unreadable] == ["report"]
    assert row(store).state == "unreadable"


def test_job_inherits_the_queue_priority_arguments_and_options_of_its_schedule(store: Store):
    declare(store, schedule(queue="q", priority=2, args='{"a":1}', options=Options(timeout_us=5, tags={"x": "y"})))
    (firing,) = fire(store).fired
    job = store.insights.job(firing.job_id)
    assert job is not None
    assert (job.task, job.queue, job.priority, job.args) == ("t", "q", 2, '{"a":1}')
    assert '"timeout_us":5' in (job.options or "")


def test_prune_deletes_old_run_history_of_a_schedule_except_for_unfinished_jobs(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow", every=3600))
    worker = manual_worker(store)
    (ended, going) = (fire(store).fired[0], None)
    run(store, worker)
    bed.advance(HOUR)
    going = fire(store).fired[0]
    store.pause_schedule("report", "ann", "")
    bed.advance(8 * DAY)
    store.prune(7 * DAY, 7 * DAY, 100)
    left = [firing.job_id for firing in store.insights.firings("report")]
    assert (ended.job_id in left, left) == (False, [going.job_id])


@pytest.mark.parametrize(
    "fields",
    [
        {"depends_on": ("report",)},
        {"options": Options(unique="key")},
        {"replicas": 2},
        {"mode": Mode.CONTINUOUS, "replicas": 0},
        {"max_failures": 0},
        {"overlap": "replace"},
    ],
)
def test_invalid_definition_is_rejected(fields: dict[str, Any]):
    with pytest.raises(UsageError, match=r"'report'|overlap"):
        schedule(**fields)


def test_manually_enqueued_job_does_not_count_as_a_scheduled_run(store: Store):
    declare(store, schedule())
    put_new(store)
    assert row(store).live == ()


def test_schedules_are_counted_by_state(store: Store, bed: Bed):
    assert store.insights.schedule_counts() == (0, 0, 0, 0)
    declare(store, *(schedule(name, max_failures=1) for name in ("a", "b", "c")), schedule("d", depends_on=("a",)))
    store.pause_schedule("b", "ann", "")
    store.disable_schedule("c", "ann", "")
    fire(store)
    run(store, manual_worker(store), Ended.FAILURE)
    assert store.insights.schedule_counts() == (4, 2, 1, 1)


def test_only_the_remaining_jitter_extends_the_expiry_of_a_run(store: Store, bed: Bed):
    rule = Recurrence.of(cron="0 0 * * *", jitter="12h")
    options = Options(expires_us=MINUTE)
    declare(
        store,
        Schedule(name="report", kind=ScheduleKind.ROUTINE, mode=Mode.SCHEDULED, task="t", rule=rule, options=options),
    )
    for late_us in (0, 13 * HOUR):
        due_at = store.next_firing()
        assert due_at is not None
        bed.advance(due_at + late_us - store.now())
        (firing,) = fire(store).fired
        job = store.insights.job(firing.job_id)
        assert job is not None
        expires_us = options_of(job.options).bound(MINUTE, None)
        assert expires_us is not None
        may_start_at = max(job.created_at, rule.start_at("report", due_at))
        assert 0 <= job.created_at + expires_us - (may_start_at + MINUTE) < 5 * SECOND
        store.cancel(firing.job_id, "not needed", "ann", 0)
