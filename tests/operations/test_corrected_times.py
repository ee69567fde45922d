"""Due times after the clock was set back or the rules of a zone changed, and the tracking of new dead letters."""

from datetime import datetime

import pytest

from relet import App, Reject, Retry
from relet.formats.moment import to_at
from relet.maintain.admin import TrackCauses
from relet.rules.schedules.firing import ScheduleProgress, progress_after_zone_change
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.units import HOUR, MINUTE
from tests.work.flows.conftest import BedHarness


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


def test_retry_keeps_its_normal_delay_when_the_clock_is_set_back(app: App, t: Harness, bed: Bed):
    @app.task(name="send", retry=Retry(2, backoff="fixed", first="10m"))
    def send() -> None:
        raise OSError("down")

    send.enqueue()
    t.run_until_idle()
    ahead = 8 * HOUR
    bed.rows(f"update relet.attempt set started_at = started_at + {ahead}, ended_at = ended_at + {ahead}")
    bed.rows(f"update relet.scheduled set run_at = run_at + {ahead}")
    later = send.options(delay="9h").enqueue()

    assert (t.play("9m"), t.play("2m"), t.play("2h"), later.state) == (0, 1, 0, "scheduled")


def at(day_and_time: str) -> int:
    return to_at(datetime.fromisoformat(f"2030-01-{day_and_time}+00:00"), name="time")


@pytest.mark.parametrize(
    ("hour", "now", "settled", "next_at"),
    [
        (9, "01T12:00", "01T09:00", "02T09:00"),
        (8, "01T12:00", "01T09:00", "02T08:00"),
        (8, "02T08:30", "01T09:00", "02T08:00"),
        (10, "01T12:00", "01T10:00", "02T10:00"),
        (10, "01T09:30", "01T09:00", "02T09:00"),
    ],
    ids=["same rules", "earlier", "earlier and overdue", "later", "later, before the moved time has passed"],
)
def test_next_scheduled_run_is_recalculated_when_time_zone_rules_change(
    hour: int, now: str, settled: str, next_at: str
):
    # The stored progress is that of 09:00 UTC. Another hour in the rule has the effect of another offset of the zone.
    rule = Recurrence(cron=f"0 {hour} * * *")
    schedule = Schedule(name="open", kind=ScheduleKind.ROUTINE, task="t", mode=Mode.SCHEDULED, rule=rule)

    progress = progress_after_zone_change(schedule, ScheduleProgress(at("01T09:00"), at("02T09:00")), at(now))

    assert progress == ScheduleProgress(at(settled), at(next_at))


def test_failure_grouping_does_not_miss_a_dead_letter_from_a_slow_transaction(app: App, t: Harness, bed: Bed):
    """After its first run, the tracker reads only recent dead letters."""

    @app.task(name="send")
    def send(error: str) -> None:
        raise Reject(error)

    def causes_after(error: str, age_us: int) -> int:
        job = send.enqueue(error)
        t.run_until_idle()
        bed.rows(f"update relet.dead set failed_at = failed_at - {age_us} where job_id = {bed.literal(job.id.bytes)}")
        with app._shared_store.use() as store:
            tracker.run(store)
        return bed.rows("select count(*) from relet.cause")[0][0]

    tracker = TrackCauses()
    assert causes_after("before the first run", HOUR) == 1
    assert causes_after("too old to be read", HOUR) == 1
    assert causes_after("committed late", MINUTE // 2) == 1
    assert causes_after("new", 0) == 2
    t.advance("1m")
    assert causes_after("new", 0) == 3


def test_store_corrects_schedules_that_have_a_wrong_next_run_time(app: App, bed: Bed):
    for name in "abc":

        def nothing() -> None: ...

        nothing.__qualname__ = name  # Each routine needs a task with a name of its own.
        app.routine(name=name, cron="0 9 * * *", tz="Europe/Berlin")(nothing)
    with BedHarness(app, bed) as t:
        t.play("1d")
    correct_times = bed.rows("select next_at from relet.schedule")
    bed.rows(f"update relet.schedule set next_at = next_at + {HOUR}")
    store = bed.open()

    after = store.correct_schedules(None, 2)
    assert bed.rows("select count(distinct next_at) from relet.schedule") == [(2,)]
    assert store.correct_schedules(after, 2) is None

    assert bed.rows("select next_at from relet.schedule") == correct_times
