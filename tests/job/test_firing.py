"""Which due times a schedule fires. `overlap` decides while a worker is running, and `catchup` after downtime."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.clock import SECOND
from relet.job.firing import FiringPlan, ScheduleFacts, ScheduleProgress, plan_firings
from relet.job.recurrence import ON_TIME_US, Recurrence
from relet.job.schedule import Mode, Schedule, ScheduleKind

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
def test_schedule_catches_up_after_downtime_even_if_one_earlier_run_is_still_unfinished(
    every: int, catchup: Any, overlap: Any, late_us: int, live: int
) -> None:
    alone = plan_late_check(every, catchup, overlap, late_us, 0).fire
    plan = plan_late_check(every, catchup, overlap, late_us, live)
    assert plan.fire == alone[: max(0, len(alone) + 1 - live)] if live else alone
    assert sorted((*plan.fire, *(one.due_at for one in plan.passed))) == list(alone), "each is one or the other"
    assert not live or live + len(plan.fire) <= max(live, len(alone) + 1), "they do not pile up"


@given(seconds, catchups, overlaps, st.integers(0, ON_TIME_US), st.integers(1, 40))
def test_run_that_is_due_during_an_unfinished_run_is_queued_only_in_overlap_queue_mode_and_only_once(
    every: int, catchup: Any, overlap: Any, late_us: int, live: int
) -> None:
    plan = plan_late_check(every, catchup, overlap, late_us, live)
    assert len(plan.fire) == (1 if overlap == "queue" and live == 1 else 0)
