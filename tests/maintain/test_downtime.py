"""Test how a process records downtime, the periods in which it was alive but could not work."""

from collections.abc import Callable

import pytest

from relet.clock import ManualClock
from relet.errors import Contended, StoreUnavailable
from relet.maintain.downtime import REFUSED, DowntimeTracker
from relet.runtime.events import silent
from relet.store.connections.connectivity import Connectivity
from relet.store.port.metrics import Downtime
from tests.support.units import MINUTE, MS, SECOND


class Process:
    """A simulated process that ticks its downtime tracker and calls the store once a second."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.slept_us = self.used_us = 0
        self.connectivity = Connectivity(self.clock, silent)
        self.tracker = DowntimeTracker(
            "w-1", self.connectivity, self.clock, lambda: self.slept_us, lambda: self.used_us
        )

    def live(self, us: int, call: Callable[[], None] = lambda: None) -> None:
        """Advance the clock second by second, running `call` each time."""
        for _ in range(us // SECOND):
            self.clock.advance(SECOND)
            self.tracker.beat()
            call()

    def refused(self, error: Exception, took_us: int = 0) -> None:
        """Record the failure of a store call that started `took_us` ago."""
        self.connectivity.record_failure(error, self.clock.steady() - took_us)

    def unrecorded(self, *delays: tuple[int, int]) -> list[Downtime]:
        """Return the downtimes that have not been written to the store yet."""
        return self.tracker.unrecorded(delays)


@pytest.fixture
def process() -> Process:
    return Process()


def test_repeated_database_errors_during_an_outage_are_recorded_as_one_period_of_downtime(process: Process) -> None:
    process.live(10 * SECOND, lambda: process.refused(StoreUnavailable("it restarts")))
    process.live(SECOND)
    assert process.unrecorded() == [Downtime(10 * SECOND, SECOND, REFUSED)]


def test_consecutive_waits_for_a_database_lock_count_as_one_outage(
    process: Process,
) -> None:
    process.live(30 * SECOND)
    process.refused(Contended("the database is locked"), 30 * SECOND)
    process.live(20 * SECOND)
    now = process.clock.steady()
    assert process.unrecorded((now - 18 * SECOND, now)) == [Downtime(50 * SECOND, 0, REFUSED)]


def test_brief_database_errors_are_not_recorded_as_downtime(process: Process) -> None:
    process.refused(StoreUnavailable("a moment"))
    process.connectivity.record_failure(ValueError(), -MINUTE)
    process.live(MINUTE)
    process.refused(Contended("another one"), 4 * SECOND)
    assert process.unrecorded() == []


def test_downtime_is_kept_in_memory_until_it_has_been_saved(process: Process) -> None:
    process.refused(Contended("the database is locked"), 10 * SECOND)
    assert process.unrecorded() == process.unrecorded(), "the store did not hear it"
    process.tracker.mark_recorded()
    assert process.unrecorded() == []


def test_suspended_process_is_not_mistaken_for_a_database_outage(process: Process) -> None:
    process.live(MINUTE)
    began = process.clock.steady()
    process.clock.advance(10 * MINUTE)
    (found,) = process.unrecorded((began, process.clock.steady()))
    assert found == Downtime(10 * MINUTE, 0, "w-1 did not run: its process or its host was suspended")


def test_host_sleep_is_detected_even_though_the_monotonic_clock_stops_during_it(process: Process) -> None:
    process.live(MINUTE)
    process.slept_us += 10 * MINUTE
    process.clock.advance(100 * MS)
    (found,) = process.unrecorded()
    assert (found.began_us - found.ended_us, found.ended_us) == (10 * MINUTE + 100 * MS, 0)


def test_time_during_which_a_cpu_bound_job_holds_the_gil_is_not_counted_as_downtime(process: Process) -> None:
    process.clock.advance(MINUTE)
    process.used_us += 55 * SECOND
    process.tracker.beat()
    assert process.unrecorded() == []


@pytest.mark.parametrize("every_s", [1, 3, 6])
def test_ongoing_outage_counts_as_one_however_often_it_is_checked(process: Process, every_s: int) -> None:
    for _ in range(18 // every_s):
        process.live(every_s * SECOND, lambda: process.refused(StoreUnavailable("it restarts")))
        process.unrecorded()
    assert process.unrecorded() == [Downtime(17 * SECOND, 0, REFUSED)]


def test_ongoing_outage_keeps_its_start_time_after_being_saved(process: Process) -> None:
    process.refused(Contended("the database is locked"), 10 * SECOND)
    process.unrecorded()
    process.tracker.mark_recorded()
    process.live(2 * SECOND, lambda: process.refused(StoreUnavailable("it restarts")))
    assert process.unrecorded() == [Downtime(12 * SECOND, 0, REFUSED)]


def test_outages_with_a_long_gap_between_them_stay_separate(process: Process) -> None:
    process.refused(Contended("the database is locked"), 10 * SECOND)
    process.unrecorded()
    process.live(MINUTE)
    process.refused(Contended("the database is locked"), 10 * SECOND)
    assert process.unrecorded() == [Downtime(70 * SECOND, MINUTE, REFUSED), Downtime(10 * SECOND, 0, REFUSED)]
