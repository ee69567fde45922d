"""Pausing or editing a schedule that repeated failures have disabled, while it waits for its trial run."""

from typing import Any

from relet.clock import DAY, HOUR, MINUTE
from relet.job.schedule import Mode, Schedule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedules import declare, fire, fired, row, schedule
from tests.store.helpers import IDS, Worker

WEEK_S = 7 * 24 * 3600


def fragile(**fields: Any) -> Schedule:
    """Return a schedule that one failure disables, and that a successful trial run enables again."""
    return schedule(**{"every": WEEK_S, "max_failures": 1, "recovers": True, **fields})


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


def test_editing_a_disabled_schedule_does_not_postpone_its_trial_run(store: Store, bed: Bed):
    fail_until_disabled(store, fragile())
    bed.advance(10 * MINUTE)
    declare(store, fragile(cron="0 0 29 2 *"))
    assert fired(fire(store)) == []
    bed.advance(HOUR)
    assert fired(fire(store)) == ["report"]


def test_schedule_gets_no_trial_run_after_an_edit_turns_trials_off(store: Store, bed: Bed):
    fail_until_disabled(store, fragile())
    declare(store, fragile(recovers=False))
    bed.advance(2 * HOUR)
    assert fired(fire(store)) == []
    assert row(store).state == "disabled"
