"""A worker corrects schedules for the rules of their time zones a few at a time."""

from relet.maintain.due_times import CorrectSchedules
from relet.runtime.clock import HOUR, SECOND
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedules import schedule


def test_one_run_checks_only_the_schedules_that_are_due_first(store: Store, bed: Bed):
    rules = {f"s{999 - day}": f"0 9 {day % 28 + 1} {day // 28 + 6} *" for day in range(110)}
    store.declare_schedules([schedule(name, cron=cron, tz="Europe/Oslo") for name, cron in rules.items()], "code")
    correct = sorted(bed.rows("select next_at from relet.schedule"))
    bed.rows(f"update relet.schedule set next_at = next_at + {HOUR}")
    task = CorrectSchedules()

    assert (task.run(store) or 0) >= SECOND
    assert sorted(set(bed.rows("select next_at from relet.schedule")).intersection(correct)) == correct[:100]
    assert task.run(store) is None
    assert sorted(bed.rows("select next_at from relet.schedule")) == correct
