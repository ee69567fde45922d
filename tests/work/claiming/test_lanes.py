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


def test_lowest_priority_goes_first_in_one_of_every_sixteen_polls() -> None:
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


def test_worker_polls_for_jobs_with_both_custom_and_standard_priorities() -> None:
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


def test_worker_searches_whole_queues_as_long_as_its_queries_are_fast() -> None:
    lanes = Lanes({"a": 1})
    for _ in range(5):
        plan = lanes.next(0)
        assert plan.full
        assert not plan.to_measure
        record_claim(lanes, plan, claim(7, queue="a"), limit=1)


def test_after_a_slow_claim_the_next_one_skips_the_rows_already_scanned() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(7_000_000, queue="a"), limit=1, took=300 * MS)
    plan = lanes.next(10)
    assert not plan.full
    assert Lane("a", -1, 7_000_000) in plan.lanes
    assert Lane("a", 0, START) in plan.lanes, "that lane was not walked: the limit was reached before it"


def test_slow_polls_make_the_worker_skip_ahead_to_the_end_of_an_empty_queue() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), took=300 * MS)
    second = lanes.next(10)
    assert second.to_measure
    record_claim(lanes, second, took=300 * MS, now=300 * MS, ends=[10, 20, 1_000_000, 30])
    assert [lane.after for lane in lanes.next(300 * MS).lanes] == [10, 20, 1_000_000, 30]


def test_worker_continues_behind_skipped_jobs_that_have_become_claimable() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), took=3 * MS)
    record_claim(lanes, lanes.next(10), took=3 * MS, now=10, ends=[START, START, 1_000, START])
    record_claim(lanes, lanes.next(SECOND), claim(1, queue="a"), limit=1, took=3 * MS, now=SECOND)
    assert Lane("a", -1, 1) in lanes.next(SECOND).lanes


def test_worker_spends_at_most_five_percent_of_its_time_rescanning_queues() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=300 * MS)
    assert not lanes.next(6 * SECOND - 1).full
    assert lanes.next(6 * SECOND).full


def test_worker_rescans_its_queues_every_second_when_scans_are_fast() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=3 * MS)
    assert not lanes.next(SECOND - 1).full
    assert lanes.next(SECOND).full


def test_worker_rechecks_the_whole_queue_soon_after_an_empty_poll() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a"), limit=1, took=3 * MS)
    record_claim(lanes, lanes.next(10), now=10)
    assert lanes.needs_full_scan
    assert lanes.full_scan_at() == 60 * MS


def test_worker_scans_queues_from_the_start_once_the_database_is_fast_again() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(5, queue="a"), limit=1, took=300 * MS)
    record_claim(lanes, lanes.next(7 * SECOND), claim(6, queue="a"), limit=1, now=7 * SECOND)
    assert all(lane.after == START for lane in lanes.next(7 * SECOND).lanes)


def test_worker_frequently_checks_the_front_of_a_multi_tenant_queue() -> None:
    """New jobs of other tenants are constantly inserted ahead of the last claimed job."""
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(1, queue="a", flags=Flag.FAIR), claim(2, queue="a"), limit=2, took=3 * MS)
    assert not lanes.next(60 * MS - 1).full
    assert lanes.next(60 * MS).full
    record_claim(lanes, lanes.next(60 * MS), claim(3, queue="a"), limit=1, took=3 * MS, now=60 * MS)
    assert not lanes.next(SECOND).full, "there are no tenants any more"


def test_worker_does_not_skip_jobs_that_share_a_queue_position() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(7_000_000, queue="a", flags=Flag.FAIR), limit=1, took=300 * MS)
    assert Lane("a", -1, 6_999_999) in lanes.next(10).lanes


def test_resetting_the_cursors_makes_a_worker_read_its_queues_from_the_start() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), claim(5, queue="a"), limit=1, took=300 * MS)
    lanes.reset_positions()
    assert lanes.next(10).full


def test_stall_during_a_query_postpones_the_next_one_only_for_a_limited_time() -> None:
    lanes = Lanes({"a": 1})
    record_claim(lanes, lanes.next(0), took=95 * SECOND)
    lanes.update([("a", -1)], 0, 95 * SECOND)
    assert lanes.full_scan_at() == lanes.fetch_at() == 20 * SECOND
