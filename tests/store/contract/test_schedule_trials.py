"""Pausing or editing a schedule that repeated failures have disabled, while it waits for its trial run."""

from typing import Any

import pytest

from relet.clock import DAY, HOUR, MINUTE
from relet.rules.schedules.schedule import Mode, Schedule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedules import declare, fire, fired, row, schedule
from tests.store.helpers import IDS, Worker

WEEK_S = 7 * 24 * 3600


def fragile(**fields: Any) -> Schedule:
    """Return a schedule that one failure disables, and that a successful trial run enables again."""
    defaults: dict[str, Any] = {"every": WEEK_S, "max_failures": 1, "recovers": True}
    return schedule(**defaults | fields)


def fail_until_disabled(store: Store, definition: Schedule) -> None:
    declare(store, definition)
    if not fired(fire(store)):
        store.trigger_schedule("report", "ann", IDS.job())
    worker = Worker(store, lease_us=DAY)
    worker.bury(worker.take())
    assert fired(fire(store)) == []
    assert row(store).state == "disabled"


def test_paused_schedule_has_no_trial_time_until_it_is_resumed(store: Store):
    fail_until_disabled(store, fragile())
    trial_at = row(store).trial_at
    assert trial_at is not None
    store.pause_schedule("report", "ann", "")
    assert row(store).trial_at is None
    store.resume_schedule("report")
    assert row(store).trial_at == trial_at


def test_trigger_cannot_start_the_trial_run_of_a_paused_schedule(store: Store, bed: Bed):
    fail_until_disabled(store, fragile(mode=Mode.TRIGGERED))
    store.pause_schedule("report", "ann", "")
    bed.advance(2 * HOUR)
    assert "disabled" in store.trigger_schedule("report", "ann", IDS.job()).refusal
    store.resume_schedule("report")
    store.trigger_schedule("report", "ann", IDS.job())
    assert row(store).state == "queued"


def test_edited_schedule_is_tried_at_its_new_due_times(store: Store, bed: Bed):
    fail_until_disabled(store, fragile())
    bed.advance(10 * MINUTE)
    declare(store, fragile(every="1h"))
    assert fired(fire(store)) == []
    bed.advance(HOUR)
    assert fired(fire(store)) == ["report"]


@pytest.mark.parametrize(("catchup", "late_runs"), [("latest", 1), (3, 1), ("skip", 0)])
def test_trial_that_no_worker_started_in_time_follows_catchup(store: Store, bed: Bed, catchup: Any, late_runs: int):
    fail_until_disabled(store, fragile(every="1d", catchup=catchup))
    first_at = store.insights.firings("report")[0].due_at
    bed.advance(2 * DAY + HOUR)
    assert [firing.due_at for firing in fire(store).fired] == [first_at + 2 * DAY] * late_runs
    assert row(store).trial_at == store.next_firing() == first_at + 3 * DAY


def test_trial_that_a_closed_queue_prevented_waits_for_the_next_due_time(store: Store, bed: Bed):
    fail_until_disabled(store, fragile(every="1d"))
    store.close_open_queue("default", "ann", "")
    bed.advance(DAY)
    assert fired(fire(store)) == []
    store.reopen_queue("default", "ann")
    bed.advance(HOUR)
    assert fired(fire(store)) == []
    bed.advance(23 * HOUR)
    assert fired(fire(store)) == ["report"]


def test_schedule_gets_no_trial_run_after_an_edit_turns_trials_off(store: Store, bed: Bed):
    fail_until_disabled(store, fragile())
    declare(store, fragile(recovers=False))
    bed.advance(8 * DAY)
    assert fired(fire(store)) == []
    assert row(store).state == "disabled"
