"""The statistics that are kept about runs."""

from collections.abc import Sequence

import pytest

from relet.clock import MS, SECOND
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.monitoring.run_stats import (
    BOUNDS_US,
    BUCKETS,
    COLUMNS,
    RUN_US,
    DurationHistogram,
    RunCounters,
    RunResult,
    bucket,
    classify_run,
    counter_index,
)


def times(*took_us: int) -> DurationHistogram:
    buckets = [0] * BUCKETS
    for us in took_us:
        buckets[bucket(us)] += 1
    return DurationHistogram(sum(took_us), tuple(buckets))


@pytest.mark.parametrize(
    ("ended", "to", "came"),
    [
        (Ended.SUCCESS, State.SUCCEEDED, RunResult.SUCCEEDED),
        (Ended.FAILURE, State.SCHEDULED, RunResult.FAILED),
        (Ended.RETRY_LATER, State.SCHEDULED, RunResult.FAILED),
        (Ended.CRASH, State.SCHEDULED, RunResult.FAILED),
        (Ended.FAILURE, State.DEAD, RunResult.DEAD),
        (Ended.DEADLINE, State.DEAD, RunResult.DEAD),
        (Ended.EXPIRE, State.CANCELLED, RunResult.CANCELLED),
        (Ended.SNOOZE, State.SCHEDULED, RunResult.SNOOZED),
        (Ended.RELEASE, State.READY, RunResult.RELEASED),
    ],
)
def test_each_run_outcome_maps_to_its_statistics_category(ended: Ended, to: State, came: RunResult) -> None:
    assert classify_run(ended, to) is came


def test_histogram_bucket_includes_its_upper_bound() -> None:
    assert [bucket(us) for us in BOUNDS_US] == list(range(BUCKETS - 1))
    assert bucket(BOUNDS_US[-1] + 1) == BUCKETS - 1
    assert bucket(0) == 0


def test_quantile_lies_within_its_histogram_bucket() -> None:
    found = times(*[40 * MS] * 95, *[2 * SECOND] * 5)
    assert 25 * MS < (found.quantile(0.5) or 0) <= 50 * MS
    assert found.quantile(0.95) == 50 * MS
    assert SECOND < (found.quantile(0.99) or 0) <= 2_500 * MS
    assert found.mean_us == (95 * 40 * MS + 5 * 2 * SECOND) // 100


def test_duration_beyond_the_last_histogram_bucket_is_reported_as_the_highest_bucket_bound() -> None:
    assert times(BOUNDS_US[-1] * 5).quantile(0.5) == BOUNDS_US[-1]


@pytest.mark.parametrize(
    "seconds",
    [
        range(300, 600),
        range(571),
        range(140),
        [540] * 100,
        [40],
        range(3_600, 7_200, 10),
        [*range(310, 409), 1_700],
        [*range(300, 600), 1_900],
    ],
    ids=[
        "5 to 10 min",
        "a backlog",
        "a short one",
        "all alike",
        "one",
        "hours",
        "an outlier",
        "one in the next bucket",
    ],
)
def test_estimated_quantile_is_within_ten_percent_and_never_exceeds_the_longest_duration(
    seconds: Sequence[int],
) -> None:
    counted = times(*(one * SECOND for one in seconds))
    found = DurationHistogram(counted.total_us, counted.buckets, max(seconds) * SECOND)
    for part in (0.5, 0.95):
        assert found.quantile(part) == pytest.approx(seconds[int(part * len(seconds))] * SECOND, rel=0.1)
    assert (found.quantile(1) or 0) <= found.max_us


def test_empty_histogram_has_no_quantile_or_mean() -> None:
    assert times().quantile(0.95) is None
    assert times().mean_us is None
    assert RunCounters().failure_rate == 0


def test_failed_and_dead_lettered_runs_count_as_errors_but_postponed_runs_do_not() -> None:
    counts = [0] * len(COLUMNS)
    for came, n in (
        (RunResult.SUCCEEDED, 6),
        (RunResult.FAILED, 1),
        (RunResult.DEAD, 1),
        (RunResult.SNOOZED, 50),
        (RunResult.RELEASED, 9),
    ):
        counts[counter_index(came)] = n
    figure = RunCounters(tuple(counts))
    assert (figure.processed, figure.errors, figure.failure_rate) == (8, 2, 0.25)


def test_merging_statistics_adds_the_counts_and_keeps_the_longest_durations() -> None:
    rows = [[n] * len(COLUMNS) for n in (1, 2)]
    assert RunCounters.sum(rows).counts == (3,) * (len(COLUMNS) - 2) + (2, 2), "but for the longest times"
    assert RunCounters.sum([]) == RunCounters()
    assert COLUMNS[RUN_US] == "run_us"
