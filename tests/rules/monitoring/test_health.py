"""The rules that decide whether a queue or a worker is healthy."""

import pytest

from relet.rules.monitoring.health import HEALTHY, HealthPause, HealthState, HealthTally, Rules, evaluate_health

RULES = Rules()
ILL = HealthState(False, True, "before")


@pytest.mark.parametrize(
    ("succeeded", "errors", "healthy"),
    [
        (0, 0, True),
        (0, 6, False),
        (100, 5, True),
        (95, 5, True),
        (94, 6, False),
        (19, 1, True),
        (18, 2, False),
        (20, 1, True),
        (1000, 50, True),
    ],
)
def test_error_rate_above_five_percent_is_unhealthy(succeeded: int, errors: int, healthy: bool):
    assert evaluate_health(RULES, HEALTHY, HealthTally(succeeded, errors)).healthy is healthy


@pytest.mark.parametrize(
    ("succeeded", "errors", "healthy"), [(0, 1, True), (1, 1, True), (0, 5, True), (14, 5, True), (13, 6, False)]
)
def test_low_traffic_is_still_considered_healthy_with_up_to_five_errors(succeeded: int, errors: int, healthy: bool):
    assert evaluate_health(RULES, HEALTHY, HealthTally(succeeded, errors)).healthy is healthy


def test_unhealthy_status_clears_when_there_are_no_recent_runs():
    assert evaluate_health(RULES, ILL, HealthTally()) == HEALTHY
    assert not evaluate_health(RULES, ILL, HealthTally(0, 1)).healthy, "what runs still fails"


def test_queue_or_worker_is_unhealthy_after_more_than_five_errors_and_no_success():
    patient = Rules(failure_percent=100)
    assert evaluate_health(patient, HEALTHY, HealthTally(0, 5)).healthy
    assert evaluate_health(patient, HEALTHY, HealthTally(1, 6)).healthy
    found = evaluate_health(patient, HEALTHY, HealthTally(0, 6))
    assert found == HealthState(False, True, "nothing has succeeded for 5m, and 6 runs have failed")


@pytest.mark.parametrize(
    ("succeeded", "errors", "healthy"),
    [
        (0, 0, True),
        (1, 0, True),
        (5, 2, True),
        (5, 3, False),
        (1000, 2, True),
        (1000, 3, False),
        (19, 1, False),
        (38, 2, False),
        (41, 2, True),
        (0, 2, False),
    ],
)
def test_health_status_recovers_once_errors_become_rare_or_stop(succeeded: int, errors: int, healthy: bool):
    found = evaluate_health(RULES, ILL, HealthTally(succeeded, errors))
    assert found.healthy is healthy
    assert bool(found.because) is not healthy


def test_borderline_error_rate_leaves_the_health_status_unchanged():
    """Four errors in a hundred are too few to become unhealthy, and too many to recover."""
    tally = HealthTally(96, 4)
    assert evaluate_health(RULES, HEALTHY, tally).healthy
    assert not evaluate_health(RULES, ILL, tally).healthy


@pytest.mark.parametrize(
    ("pause", "healthy"),
    [
        (HealthPause("ann", "", None), False),
        (HealthPause("ann", "maintenance", None), True),
        (HealthPause("job 7", "", 10**15), True),
    ],
)
def test_paused_queue_counts_as_healthy_only_if_the_pause_has_a_reason_or_an_end_time(
    pause: HealthPause, healthy: bool
):
    found = evaluate_health(RULES, HEALTHY, HealthTally(), pause)
    assert found.healthy is healthy
    assert not found.failing


def test_queue_that_is_unhealthy_because_it_is_paused_becomes_healthy_when_resumed():
    paused = evaluate_health(RULES, HEALTHY, HealthTally(), HealthPause("ann", "", None))
    assert "paused by ann" in paused.because
    assert evaluate_health(RULES, paused, HealthTally()) == HEALTHY


def test_health_status_of_a_paused_queue_also_reports_its_failed_runs():
    both = evaluate_health(RULES, HEALTHY, HealthTally(1, 9), HealthPause("ann", "", None))
    assert "paused" in both.because
    assert "9 of 10" in both.because
    assert not evaluate_health(RULES, both, HealthTally(0, 1)).healthy
