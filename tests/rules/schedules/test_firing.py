"""Which due times a schedule fires. `overlap` decides while a worker is running, and `catchup` after downtime."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.clock import SECOND
from relet.rules.schedules.firing import FiringPlan, ScheduleFacts, ScheduleProgress, plan_firings
from relet.rules.schedules.recurrence import ON_TIME_US, Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind

START = 1_700_000_000 * SECOND

overlaps = st.sampled_from(["skip", "queue"])
catchups = st.one_of(st.just("latest"), st.integers(1, 20))
seconds = st.integers(1, 600)


def plan_late_check(every: int, catchup: Any, overlap: Any, late_us: int, live: int) -> FiringPlan:
    """Plan a check that comes `late_us` after the last due time that was handled."""
    rule = Recurrence.of(every=every, catchup=catchup, anchor_at=START)
    schedule = Schedule(
        name="tick", kind=ScheduleKind.ROUTINE, mode=Mode.SCHEDULED, task="t", rule=rule, overlap=overlap
    )
    return plan_firings(schedule, ScheduleProgress(START - 1, START), ScheduleFacts(START + late_us, live))


@pytest.mark.slow
@given(seconds, catchups, overlaps, st.integers(ON_TIME_US + 1, 10_000 * SECOND), st.integers(0, 40))
def test_unfinished_run_does_not_prevent_catching_up_after_downtime(
    every: int, catchup: Any, overlap: Any, late_us: int, live: int
) -> None:
    alone = plan_late_check(every, catchup, overlap, late_us, 0).fire
    plan = plan_late_check(every, catchup, overlap, late_us, live)
    assert plan.fire == alone[: max(0, len(alone) + 1 - live)] if live else alone
    assert sorted((*plan.fire, *(one.due_at for one in plan.passed))) == list(alone), "each is one or the other"
    assert not live or live + len(plan.fire) <= max(live, len(alone) + 1), "they do not pile up"


@pytest.mark.slow
@given(seconds, catchups, overlaps, st.integers(0, ON_TIME_US), st.integers(1, 40))
def test_schedule_queues_at_most_one_run_behind_an_unfinished_run(
    every: int, catchup: Any, overlap: Any, late_us: int, live: int
) -> None:
    plan = plan_late_check(every, catchup, overlap, late_us, live)
    assert len(plan.fire) == (1 if overlap == "queue" and live == 1 else 0)


def test_future_run_does_not_count_as_missed_after_the_clock_is_set_back() -> None:
    rule = Recurrence.of(every=60, anchor_at=START)
    schedule = Schedule(name="tick", kind=ScheduleKind.ROUTINE, mode=Mode.SCHEDULED, task="t", rule=rule)
    for pending_at, missed in ((START + 600 * SECOND, 0), (START - 60 * SECOND, 1)):
        plan = plan_firings(schedule, ScheduleProgress(START - 1, START, pending_at), ScheduleFacts(START))
        assert (plan.fire, plan.missed) == ((START,), missed)


def test_always_running_task_gets_no_new_job_if_it_already_has_too_many() -> None:
    schedule = Schedule(name="listen", kind=ScheduleKind.ROUTINE, mode=Mode.CONTINUOUS, task="t", replicas=2)
    plan = plan_firings(schedule, ScheduleProgress(START, START), ScheduleFacts(START, live=3))
    assert (plan.fire, plan.progress.next_at) == ((), None)
