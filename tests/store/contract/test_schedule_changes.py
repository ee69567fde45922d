"""Changing a schedule's definition keeps its waiting run and its history."""

from typing import Any

import pytest

from relet.rules.schedules.schedule import Mode
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedules import MINUTE, declare, fire, fired, manual_worker, row, schedule
from tests.store.helpers import IDS

YEARLY = "0 0 1 1 *"


@pytest.mark.parametrize("change", [{"cron": YEARLY}, {"queue": "reports"}], ids=["timing", "queue"])
def test_editing_a_schedule_does_not_lose_its_pending_run(store: Store, bed: Bed, change: dict[str, Any]):
    """The run is due, but waits for another schedule to succeed."""
    fetch = schedule("fetch", mode=Mode.TRIGGERED)
    declare(store, fetch, schedule(depends_on=("fetch",)))
    assert fired(fire(store)) == []
    bed.advance(1)
    declare(store, fetch, schedule(depends_on=("fetch",), **change))
    assert fired(fire(store)) == []

    store.trigger_schedule("fetch", "ann", IDS.job())
    worker = manual_worker(store)
    worker.end(worker.take())
    assert fired(fire(store)) == ["report"]
    assert fired(fire(store)) == []


def test_changing_a_schedule_keeps_its_last_run_time_and_missed_run_count(store: Store, bed: Bed):
    declare(store, schedule())
    assert fired(fire(store)) == ["report"]
    bed.advance(MINUTE)
    assert fired(fire(store)) == []  # The first job has not finished, so this run is missed.
    declare(store, schedule(cron=YEARLY))
    progress = row(store).progress
    assert (progress.previous_at, progress.missed) == (store.now() - MINUTE, 1)
