"""A queue that has long been unused leaves the metrics, unless something still refers to it."""

import pytest

from relet.clock import DAY, HOUR
from relet.rules.limits.limits import QueueRule
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.store import Store
from relet.store.port.values import SessionInfo
from tests.store.beds import Bed
from tests.store.contract.test_health import RULES, check_health, record_runs
from tests.store.helpers import IDS, Worker, put_new

WEEK = 7 * DAY


def queues_shown(store: Store) -> list[set[str]]:
    insights = store.insights
    return [
        {row.queue for row in insights.run_stats_totals()},
        {row.name for row in insights.health_report(RULES).queues},
        {row.name for row in insights.watched_queues(0)[1]},
    ]


def use_and_wait(store: Store, bed: Bed, days: int, keep_us: int = WEEK) -> None:
    record_runs(store, 1, 9, queue="old")
    check_health(store)
    bed.advance(days * DAY)
    record_runs(store, 1, queue="busy")
    check_health(store)
    store.prune(keep_us, WEEK, 100)


@pytest.mark.parametrize(
    ("days", "keep_us", "shown"),
    [(95, WEEK, {"busy", "old"}), (101, WEEK, {"busy"}), (101, 365 * DAY, {"busy", "old"})],
)
def test_queue_leaves_after_a_hundred_days_unless_its_jobs_are_kept_longer(
    store: Store, bed: Bed, days: int, keep_us: int, shown: set[str]
):
    Worker(store, queues=(), lease_us=1000 * DAY)
    use_and_wait(store, bed, days, keep_us)
    assert queues_shown(store) == [shown] * 3


def dead_letter(store: Store) -> None:
    put_new(store, queue="old")
    worker = Worker(store, queues=("old",))
    worker.bury(worker.take())
    worker.leave()
    store.count_ends(10)


RULE = Recurrence.of(cron="0 0 1 1 *")
YEARLY = Schedule(name="yearly", kind=ScheduleKind.SCHEDULE, mode=Mode.SCHEDULED, task="t", rule=RULE, queue="old")
REASONS = {
    "a delayed job": lambda store: put_new(store, queue="old", delay_us=1000 * DAY),
    "a ready job": lambda store: put_new(store, queue="old"),
    "a dead letter": dead_letter,
    "a limit": lambda store: store.declare_queue_limits({"old": QueueRule(1)}, "code"),
    "a pause": lambda store: store.pause_queue("old", "ann", "", None),
    "a schedule": lambda store: store.declare_schedules((YEARLY,), "code"),
    "a worker": lambda store: store.open_session(SessionInfo(IDS.session(), "w", "h", 1, ("old",), ("t",)), 1000 * DAY),
}


@pytest.mark.parametrize("reason", REASONS)
def test_unused_queue_stays_while_something_refers_to_it(store: Store, bed: Bed, reason: str):
    record_runs(store, 1, queue="old")
    record_runs(store, 1, queue="retired")
    REASONS[reason](store)
    bed.advance(450 * DAY)
    store.prune(WEEK, WEEK, 100)
    assert queues_shown(store)[0] == {"old"}


def test_queue_whose_jobs_were_recently_cancelled_stays(store: Store, bed: Bed):
    record_runs(store, queue="old", cancelled=1)
    bed.advance(2 * HOUR)
    store.prune(WEEK, WEEK, 100)
    assert queues_shown(store)[0] == {"old"}
