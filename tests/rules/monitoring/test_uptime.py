"""The arithmetic of uptime."""

import pytest

from relet.clock import DAY, HOUR, MINUTE
from relet.errors import UsageError
from relet.job.stored_texts import IDLE, PAUSED
from relet.rules.monitoring.uptime import (
    NO_WORKER,
    Outage,
    OutageChange,
    ServingWorker,
    detect_outage,
    outage_change,
    uptime_of,
)

NOW = 100 * DAY


def test_only_the_part_of_an_outage_inside_the_reporting_period_counts_as_downtime() -> None:
    outages = [
        Outage(NOW - 3 * DAY, NOW - 2 * DAY, ""),
        Outage(NOW - DAY - HOUR, NOW - DAY + HOUR, ""),
        Outage(NOW - HOUR, None, ""),
    ]
    found = uptime_of(outages, 0, NOW, DAY)
    assert (found.known_us, found.down_us, found.part) == (DAY, 2 * HOUR, pytest.approx(22 / 24))


def test_uptime_ignores_the_time_before_monitoring_began() -> None:
    """The allowed downtime is still based on the whole period."""
    found = uptime_of([Outage(NOW - MINUTE, None, "")], NOW - HOUR, NOW, 30 * DAY)
    assert found.part == pytest.approx(59 / 60)
    assert found.left_us == 30 * DAY // 1000 - MINUTE
    assert found.since_at == NOW - HOUR
    assert uptime_of([], NOW, NOW, DAY).part is None


def test_overlapping_outages_of_several_queues_count_once() -> None:
    outages = [
        Outage(NOW - 5 * HOUR, NOW - 3 * HOUR, ""),
        Outage(NOW - 4 * HOUR, NOW - 2 * HOUR, ""),
        Outage(NOW - 4 * HOUR, NOW - 3 * HOUR, ""),
    ]
    assert uptime_of(outages, 0, NOW, DAY).down_us == 3 * HOUR


def test_time_during_which_a_queue_is_paused_does_not_count_as_downtime() -> None:
    paused, idle = Outage(NOW - HOUR, None, f"{PAUSED}ann"), Outage(NOW - HOUR, None, IDLE)
    found = uptime_of([paused, idle], 0, NOW, DAY)
    assert (found.part, found.down_us, found.paused_us) == (1.0, 0, HOUR)


def test_future_outage_is_not_counted() -> None:
    found = uptime_of([Outage(NOW + HOUR, NOW + 2 * HOUR, "")], NOW + HOUR, NOW, DAY)
    assert (found.known_us, found.down_us, found.part) == (0, 0, None)


def test_uptime_target_of_100_percent_is_refused() -> None:
    with pytest.raises(UsageError, match="between 0 and 100"):
        uptime_of([], 0, NOW, DAY, 100)


WORKER = ServingWorker("w1", ["mail"], frozenset(), started_at=0)


def test_queue_is_down_only_if_all_of_its_workers_hang() -> None:
    hung = WORKER._replace(hangs=True, seen_to_at=NOW - HOUR)
    assert detect_outage([hung], [], NOW, NOW, NO_WORKER).began_at == NOW - HOUR
    assert detect_outage([hung, WORKER], [], NOW, NOW, NO_WORKER) is None


@pytest.mark.parametrize(
    ("live", "gone"),
    [
        ([WORKER._replace(hangs=True, seen_to_at=NOW + HOUR)], []),
        ([], [WORKER._replace(left_at=NOW + HOUR)]),
        ([], [WORKER._replace(left_at=NOW - HOUR, exited_on_request=True)]),
    ],
    ids=["hung", "crashed", "stopped"],
)
def test_outage_does_not_begin_in_the_future_after_the_clock_was_set_back(live: list, gone: list) -> None:
    assert detect_outage(live, gone, NOW + HOUR, NOW, NO_WORKER).began_at == NOW


@pytest.mark.parametrize(("because", "ended_at"), [(NO_WORKER, NOW - HOUR), (f"{PAUSED}ann", NOW)])
def test_starting_a_worker_ends_downtime_unless_the_queue_was_paused(because: str, ended_at: int) -> None:
    assert outage_change(Outage(NOW - DAY, None, because), None, None, NOW - HOUR, NOW) == OutageChange(ended_at)


def test_outage_does_not_overlap_an_earlier_idle_period() -> None:
    change = outage_change(Outage(NOW - HOUR, None, IDLE), None, Outage(NOW - DAY, None, NO_WORKER), None, NOW)
    assert change == OutageChange(NOW - HOUR, Outage(NOW - HOUR, None, NO_WORKER))
