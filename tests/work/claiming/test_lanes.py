"""Test how a worker scans lanes (a lane is one priority of one queue).

The tests cover their order, queue weights, and resuming a scan behind jobs that the worker cannot claim.
"""

from collections import Counter

from relet.clock import MS, SECOND
from relet.job.job import Flag
from relet.store.port.values import Lane
from relet.work.claiming.lanes import RANKS, LanePlan, Lanes
from tests.work.factories import claim

START = -(2**63)


def record_claim(
    lanes: Lanes, plan: LanePlan, *given: object, limit: int = 10, took: int = 100, now: int = 0, **more: object
) -> None:
    lanes.record_claim(plan, given, limit, more.get("ends"), now, took)  # type: ignore[arg-type]


def queues_first(lanes: Lanes, scans: int) -> Counter[str]:
    return Counter(lanes.next(0).lanes[0].queue for _ in range(scans))


def test_higher_priorities_of_a_queue_are_scanned_first() -> None:
    assert [lane.rank for lane in Lanes({"a": 1}).next(0).lanes] == list(RANKS)


def test_every_sixteenth_request_for_jobs_starts_with_the_lowest_priority() -> None:
    lanes = Lanes({"a": 1})
    lowest = [n for n in range(1, 65) if lanes.next(0).lanes[0].rank == 0]
    assert lowest == [16, 32, 48, 64]


def test_queues_are_served_in_proportion_to_weight() -> None:
    assert queues_first(Lanes({"a": 10, "b": 4, "c": 1}), 150) == {"a": 100, "b": 40, "c": 10}


def test_queue_without_a_weight_of_its_own_gets_the_weight_of_the_wildcard_entry() -> None:
    lanes = Lanes({"a": 3, "*": 1})
    lanes.update([("a", -1), ("x", -1)], 0, 1)
    assert queues_first(lanes, 40) == {"a": 30, "x": 10}


def test_queues_have_equal_weight_by_default() -> None:
    lanes = Lanes({}, ["default"])
    lanes.update([("default", -1), ("x", -1)], 0, 1)
    assert queues_first(lanes, 40) == {"default": 20, "x": 20}


def test_worker_does_not_scan_a_queue_that_it_is_not_configured_to_serve() -> None:
    lanes = Lanes({"a": 1})
    lanes.update([("b", -1)], 0, 1)
    assert {lane.queue for lane in lanes.next(0).lanes} == {"a"}


def test_custom_priorities_found_in_the_store_are_scanned_along_with_the_standard_ones() -> None:
    lanes = Lanes({"a": 1})
    assert lanes.update([("a", -40), ("a", 7)], 0, 1)
    assert [lane.rank for lane in lanes.next(0).lanes] == [-40, -3, -2, -1, 0, 7]
    assert not lanes.update([("a", -40)], 1, 1)


def test_worker_spends_at_most_five_percent_of_its_time_refreshing_the_list_of_queues() -> None:
    lanes = Lanes({})
    lanes.update([], 0, 10)
    assert lanes.fetch_at() == SECOND
    lanes.update([], 0, SECOND)
    assert lanes.fetch_at() == 20 * SECOND


def test_all_queues_are_scanned_before_worker_goes_idle() -> None:
    lanes = Lanes({f"q{n}": 1 for n in range(40)})
    seen: set[tuple[str, int]] = set()
    scans = 0
    while True:
        plan = lanes.next(0)
        scans += 1
        seen |= {(lane.queue, lane.rank) for lane in plan.lanes}
        record_claim(lanes, plan)
        if lanes.covered_all:
            break
    assert (scans, len(seen)) == (3, 160)


def test_worker_always_scans_a_queue_from_the_beginning_as_long_as_scans_are_fast() -> None:
    lanes = Lanes({"a": 1})
    for _ in range(5):
        plan = lanes.next(0)
        assert plan.full
        assert not plan.to_measure
        record_claim(lanes, plan, claim(7, queue="a"), limit=1)


def test_after_a_slow_scan_of_a_queue_the_next_scan_resumes_at_the_last_claimed_job() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(7_000_000, queue="a"), limit=1, took=300 * MS)
    plan = lanes.next(10)
    assert not plan.full
    assert Lane("a", -1, 7_000_000) in plan.lanes
    assert Lane("a", 0, START) in plan.lanes, "that lane was not walked: the limit was reached before it"


def test_worker_scans_only_newly_added_jobs_after_repeated_slow_scans_find_nothing() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), took=300 * MS)
    second = lanes.next(10)
    assert second.to_measure
    record_claim(lanes, second, took=300 * MS, now=300 * MS, ends=[10, 20, 1_000_000, 30])
    assert [lane.after for lane in lanes.next(300 * MS).lanes] == [10, 20, 1_000_000, 30]


def test_slow_scan_of_a_whole_queue_is_repeated_only_after_twenty_times_its_duration() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=300 * MS)
    assert not lanes.next(6 * SECOND - 1).full
    assert lanes.next(6 * SECOND).full


def test_scan_of_a_whole_queue_that_took_a_few_milliseconds_is_repeated_after_one_second() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=3 * MS)
    assert not lanes.next(SECOND - 1).full
    assert lanes.next(SECOND).full


def test_whole_queue_is_rescanned_sooner_when_a_partial_scan_finds_no_job() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=3 * MS)
    record_claim(lanes, lanes.next(10), now=10)
    assert lanes.needs_full_scan
    assert lanes.full_scan_at() == 60 * MS


def test_worker_returns_to_scanning_queues_from_the_beginning_once_that_is_fast_again() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(5, queue="a"), limit=1, took=300 * MS)
    record_claim(lanes, lanes.next(7 * SECOND), claim(6, queue="a"), limit=1, now=7 * SECOND)
    assert all(lane.after == START for lane in lanes.next(7 * SECOND).lanes)


def test_queue_with_tenants_is_rescanned_from_the_start_sooner_than_other_queues() -> None:
    """New jobs of other tenants are constantly inserted ahead of the last claimed job."""
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a", flags=Flag.FAIR), claim(2, queue="a"), limit=2, took=3 * MS)
    assert not lanes.next(60 * MS - 1).full
    assert lanes.next(60 * MS).full
    record_claim(lanes, lanes.next(60 * MS), claim(3, queue="a"), limit=1, took=3 * MS, now=60 * MS)
    assert not lanes.next(SECOND).full, "there are no tenants any more"


def test_resumed_scan_does_not_skip_another_tenants_job_at_the_same_place_in_the_queue() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(7_000_000, queue="a", flags=Flag.FAIR), limit=1, took=300 * MS)
    assert Lane("a", -1, 6_999_999) in lanes.next(10).lanes


def test_queues_are_scanned_from_the_beginning_after_the_saved_scan_positions_are_reset() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(5, queue="a"), limit=1, took=300 * MS)
    lanes.reset_positions()
    assert lanes.next(10).full
