"""Finding the poison job among the jobs that a crashed worker held."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.clock import SECOND
from relet.job.poison import (
    MAX_GAP_US,
    MIN_GAP_US,
    STAGGER_SUSPICIONS,
    TOO_MANY_SUSPICIONS,
    HeldJob,
    Judgement,
    assign_blame,
    hold_back_us,
)

LAST = TOO_MANY_SUSPICIONS - 1
"""The number of suspicions at which one more crash marks a job as poison."""


def held(*suspicions: int, claimed_at: int = 0) -> list[HeldJob]:
    return [HeldJob(bytes([n]), 0, count, claimed_at) for n, count in enumerate(suspicions)]


def test_sole_suspect_of_a_worker_crash_is_retried_without_delay() -> None:
    assert assign_blame(held(LAST), 5) == Judgement([], {})
    assert assign_blame(held(LAST, 0, STAGGER_SUSPICIONS - 2), 5) == Judgement([], {})


def test_jobs_are_not_delayed_after_only_a_few_worker_crashes() -> None:
    assert assign_blame(held(*[STAGGER_SUSPICIONS - 2] * 10), 5) == Judgement([], {})


def test_jobs_suspected_of_crashing_workers_are_restarted_at_different_times() -> None:
    spared, later = assign_blame(held(STAGGER_SUSPICIONS - 1, STAGGER_SUSPICIONS - 1, STAGGER_SUSPICIONS - 1), 5)
    assert spared == []
    assert later == {b"\x01": MIN_GAP_US, b"\x00": 2 * MIN_GAP_US}


def test_newest_job_is_retried_first_after_repeated_worker_crashes() -> None:
    old, young = held(STAGGER_SUSPICIONS, claimed_at=1), [HeldJob(b"young", 0, STAGGER_SUSPICIONS - 1, 9)]
    assert assign_blame(old + young, 10).later.keys() == {b"\x00"}


def test_retries_of_jobs_are_spaced_further_apart_after_repeated_worker_crashes() -> None:
    hour = 3_600_000_000
    waits = [
        assign_blame(held(count, count), now).later[b"\x00"]
        for count, now in [
            (STAGGER_SUSPICIONS - 1, 0),
            (STAGGER_SUSPICIONS, 0),
            (STAGGER_SUSPICIONS, MIN_GAP_US),
            (STAGGER_SUSPICIONS, 100 * hour),
        ]
    ]
    assert waits == [MIN_GAP_US, 2 * MIN_GAP_US, 4 * MIN_GAP_US, 2 * MAX_GAP_US]


def test_only_the_job_involved_in_the_most_worker_crashes_is_blamed() -> None:
    assert assign_blame(held(LAST, LAST - 1, STAGGER_SUSPICIONS - 1), 5) == Judgement([b"\x01", b"\x02"], {})


@pytest.mark.slow
@given(st.lists(st.integers(0, LAST), max_size=6))
def test_only_the_job_with_the_most_worker_crashes_is_marked_as_poison(
    suspicions: list[int],
) -> None:
    jobs = held(*suspicions)
    spared, later = assign_blame(jobs, 5)
    poison = [one for one in jobs if one.suspicions + (one.job_id not in spared) >= TOO_MANY_SUSPICIONS]
    assert len(poison) == (max(suspicions, default=0) == LAST and suspicions.count(LAST) == 1)
    assert not {one.job_id for one in poison} & later.keys()


@pytest.mark.parametrize(("deaths", "shortest_seconds"), [(2, 30), (3, 120), (4, 480), (5, 1800), (7, 1800)])
def test_suspects_are_held_back_for_growing_different_and_capped_times(deaths: int, shortest_seconds: int) -> None:
    rng = Random(1)
    delays = {hold_back_us(deaths, rng) / (shortest_seconds * SECOND) for _ in range(100)}

    assert len(delays) == 100
    assert 1 <= min(delays) < 1.1
    assert 1.9 < max(delays) < 2


def test_first_death_holds_no_job_back() -> None:
    assert hold_back_us(1, Random(1)) == 0
