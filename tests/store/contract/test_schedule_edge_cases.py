"""Edge cases of schedules: closed queues, clocks that are set back, and definitions from other versions."""

from typing import Any

import pytest

from relet.clock import HOUR, SECOND
from relet.job.job import Fired, decode_options
from relet.job.outcome import Ended
from relet.rules.schedules.schedule import Mode
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedules import MINUTE, declare, fire, fired, manual_worker, row, run, schedule
from tests.store.helpers import IDS


def fires_of(store: Store, name: str = "report") -> list[Fired]:
    """Return the firing details stored with each job of a schedule, oldest first."""
    jobs = [store.insights.job(found.job_id) for found in store.insights.firings(name, None, 1_000) if found.job_id]
    fires = [decode_options(job.options).fire for job in reversed(jobs) if job is not None]
    return [one for one in fires if one is not None]


def unreadable(bed: Bed, *names: str) -> None:
    """Make these schedule definitions look as if a newer version had written them."""
    listed = ", ".join(f"'{name}'" for name in names)
    bed.rows(
        "update relet.schedule set definition = replace(definition, '\"scheduled\"', '\"by the moon\"') "
        f"where name in ({listed})"
    )


def test_always_running_task_starts_once_its_closed_queue_is_reopened(store: Store, bed: Bed):
    declare(store, schedule(mode=Mode.CONTINUOUS, queue="shut"))
    store.close_queue("shut", "ann", "")
    for _ in range(3):
        assert fire(store).fired == ()
        bed.advance(SECOND)
    assert store.insights.firings("report") == []
    store.resume_queue("shut")
    bed.advance(SECOND)
    assert fired(fire(store)) == ["report"]


def test_raising_the_replica_count_of_an_always_running_task_starts_more_jobs(store: Store, bed: Bed):
    declare(store, schedule(mode=Mode.CONTINUOUS))
    assert len(fire(store).fired) == 1
    bed.advance(SECOND)
    fire(store)
    assert store.next_firing() is None
    declare(store, schedule(mode=Mode.CONTINUOUS, replicas=3))
    assert len(fire(store).fired) == 2
    assert len(row(store).live) == 3


def test_always_running_task_cannot_be_triggered_manually(store: Store):
    declare(store, schedule(mode=Mode.CONTINUOUS))
    for force in (False, True):
        triggered = store.trigger_schedule("report", "ann", IDS.job(), force=force)
        assert triggered == (None, "it is continuous and starts its runs itself")
    assert len(fire(store).fired) == 1


def test_switching_a_schedule_to_continuous_mode_starts_one_job_per_replica(store: Store, bed: Bed):
    declare(store, schedule(mode=Mode.TRIGGERED, overlap="allow"))
    store.trigger_schedule("report", "ann", IDS.job())
    store.trigger_schedule("report", "ann", IDS.job())
    for _ in range(2):
        run(store, manual_worker(store))
    declare(store, schedule(mode=Mode.CONTINUOUS, replicas=2, overlap="allow"))
    for _ in range(3):
        bed.advance(SECOND)
        fire(store)
    assert len(row(store).live) == 2


@pytest.mark.parametrize("obstacle", ["overlap", "dependency", "closed queue"])
def test_scheduled_runs_that_could_not_start_are_counted_as_missed(store: Store, bed: Bed, obstacle: str):
    fields: dict[str, Any] = {"queue": "r"}
    if obstacle == "dependency":
        declare(store, schedule("fetch", mode=Mode.TRIGGERED, queue="f"))
        fields["depends_on"] = ("fetch",)
        store.trigger_schedule("fetch", "ann", IDS.job())
        run(store, manual_worker(store, queues=["f"]))
    declare(store, schedule(**fields))
    worker = manual_worker(store, queues=["r"])
    assert fired(fire(store)) == ["report"]
    if obstacle != "overlap":
        run(store, worker)
    if obstacle == "closed queue":
        store.close_queue("r", "ann", "")
    for _ in range(3):
        bed.advance(MINUTE)
        assert fired(fire(store)) == []
    if obstacle == "overlap":
        run(store, worker)
    if obstacle == "closed queue":
        store.resume_queue("r")
    if obstacle == "dependency":
        store.trigger_schedule("fetch", "ann", IDS.job())
        run(store, manual_worker(store, queues=["f"]))
    else:
        bed.advance(MINUTE)
    assert fired(fire(store)) == ["report"]
    begun, ahead = fires_of(store)
    between = (ahead.due_at - begun.due_at) // MINUTE - 1
    assert (ahead.missed, ahead.previous_at) == (between, begun.due_at)
    assert between == (2 if obstacle == "dependency" else 3)


def test_scheduled_job_records_how_many_earlier_runs_were_skipped(store: Store, bed: Bed):
    declare(store, schedule(every=3600, catchup="skip"))
    worker = manual_worker(store)
    fire(store)
    run(store, worker)
    bed.advance(5 * HOUR + 30 * MINUTE)
    assert fire(store).fired == ()
    bed.advance(30 * MINUTE)
    fire(store)
    assert [one.missed for one in fires_of(store)] == [0, 5]


def test_dependent_schedule_does_not_repeat_runs_when_the_clock_is_set_back(store: Store, bed: Bed):
    declare(store, schedule("fetch", every=3600, queue="f"), schedule(depends_on=("fetch",), every=3600))
    fetcher, worker = manual_worker(store, queues=["f"]), manual_worker(store)
    fire(store)
    run(store, fetcher)
    assert fired(fire(store)) == ["report"]
    run(store, worker)
    bed.advance(HOUR)
    fire(store)
    run(store, fetcher)
    assert fired(fire(store)) == ["report"]
    run(store, worker)
    before = row(store)
    store.trigger_schedule("fetch", "ann", IDS.job())
    run(store, fetcher)
    bed.jump(-HOUR)  # The last two due times occur again.
    bed.advance(SECOND)
    result = fire(store)
    assert (result.fired, result.passed) == ((), ())
    bed.advance(HOUR)
    result = fire(store)
    assert (result.fired, result.passed) == ((), ())
    found = row(store)
    assert (found.unmet, found.seen, found.fired_at) == ((), before.seen, before.fired_at)
    bed.advance(HOUR)
    assert "report" in fired(fire(store))
    assert fires_of(store)[-1].missed == 0


def test_missed_runs_are_not_counted_twice_after_the_clock_is_set_back(store: Store, bed: Bed):
    declare(store, schedule(every=3600, catchup="skip"))
    worker = manual_worker(store)
    fire(store)
    run(store, worker)
    bed.advance(5 * HOUR + 30 * MINUTE)
    fire(store)
    assert row(store).progress.missed == 5
    bed.jump(-3 * HOUR)
    fire(store)
    assert row(store).progress.missed == 2  # Three of the five due times are in the future again.
    bed.advance(30 * MINUTE)
    for _ in range(3):
        fire(store)
        run(store, worker)
        bed.advance(HOUR)
    assert [one.missed for one in fires_of(store)] == [0, 2, 0, 0]


def test_setting_the_clock_back_does_not_recount_runs_that_a_blocked_schedule_missed(store: Store, bed: Bed):
    declare(
        store, schedule("fetch", mode=Mode.TRIGGERED, queue="f"), schedule("needs", depends_on=("fetch",), every=3600)
    )
    declare(store, schedule(every=3600))
    fire(store)
    worker = manual_worker(store)
    claim = worker.take()
    for _ in range(4):
        bed.advance(HOUR)
        fire(store)
    before = [row(store, name).progress.missed for name in ("report", "needs")]
    assert before == [4, 4]
    bed.jump(-2 * HOUR - 30 * MINUTE)
    fire(store)
    assert row(store).progress.missed == 4
    bed.advance(3 * HOUR)
    fire(store)
    assert [row(store, name).progress.missed for name in ("report", "needs")] == [4, 4]
    worker.end(claim)
    bed.advance(HOUR)
    fire(store)
    assert fires_of(store)[-1].missed == 4


def test_manual_trigger_does_not_replace_the_regular_run_due_at_the_same_time(store: Store, bed: Bed):
    declare(store, schedule(overlap="allow"))
    due_at = store.now()
    first = store.trigger_schedule("report", "ann", IDS.job())
    assert first.job_id is not None
    (firing,) = fire(store).fired
    assert firing.due_at == due_at
    ids = [IDS.job() for _ in range(5)]
    for each in ids:
        assert store.trigger_schedule("report", "ann", each).job_id == each
    assert len(row(store).live) == 7


def test_schedule_saved_by_a_newer_version_is_listed_as_unreadable_and_can_be_redefined(store: Store, bed: Bed):
    declare(store, schedule(), schedule("other"))
    unreadable(bed, "report")
    found = {each.definition.name: each for each in store.insights.schedules("routine")}
    assert (found["other"].unreadable, "newer version" in found["report"].unreadable) == ("", True)
    assert store.insights.schedule("report") == found["report"]
    refused = store.trigger_schedule("report", "ann", IDS.job())
    assert "newer version" in refused.refusal
    assert store.pause_schedule("report", "ann", "")
    assert store.resume_schedule("report")
    declare(store, schedule())
    assert row(store).unreadable == ""
    bed.advance(MINUTE)
    assert "report" in fired(fire(store))


def test_many_unreadable_schedules_do_not_block_others(store: Store, bed: Bed):
    names = [f"a{n}" for n in range(5)]
    declare(store, *(schedule(name) for name in names), schedule("z"))
    unreadable(bed, *names)
    first = store.fire_due(IDS.jobs, 3)
    assert (first.fired, first.looked, len(first.left)) == ((), 3, 3)
    second = store.fire_due(IDS.jobs, 3, first.left)
    assert (fired(second), second.looked) == (["z"], 3)


def test_automatic_disabling_of_a_failing_schedule_is_reported_only_once(store: Store, other: Store, bed: Bed):
    declare(store, schedule(max_failures=1))
    fire(store)
    run(store, manual_worker(store), Ended.FAILURE)
    soonest = other.next_firing()
    assert soonest is not None
    assert soonest <= store.now()
    assert [fire(each).disabled for each in (store, other, store)] == [(("report", "its last run failed"),), (), ()]
    assert store.next_firing() is None


def test_manually_disabled_schedule_is_not_reported_as_disabled_by_failures(store: Store):
    declare(store, schedule())
    store.disable_schedule("report", "ann", "enough")
    assert store.next_firing() is None
    assert fire(store).disabled == ()
