"""The restart policy, which decides whether and when an exited process is started again."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.supervise.program import Restarts
from relet.supervise.slot import (
    BACKOFF_JITTER,
    HEALTHY_US,
    MAX_BACKOFF_US,
    ExitHistory,
    Finished,
    GaveUp,
    ProcessExit,
    RestartAt,
    RestartDecision,
)
from tests.support.units import MINUTE, MS, SECOND

EXACT = Random(0)
EXACT.uniform = lambda a, b: (a + b) / 2  # type: ignore[method-assign]


def simulate_runs(rules: Restarts, runs: list[tuple[int, int]]) -> tuple[ExitHistory, list[RestartDecision]]:
    """Simulate runs given as (microseconds, exit status), restarting each when the policy allows it."""
    history, now, verdicts = ExitHistory(), 0, list[RestartDecision]()
    for lasted, status in runs:
        now += lasted
        history, verdict = history.after(ProcessExit(now, lasted, status), rules, EXACT)
        verdicts.append(verdict)
        if not isinstance(verdict, RestartAt):
            break
        now = verdict.at
    return history, verdicts


def test_supervisor_gives_up_on_a_crash_loop_after_the_maximum_number_of_restarts() -> None:
    _, verdicts = simulate_runs(Restarts(max_restarts=3), [(200 * MS, 1)] * 10)
    assert [type(each) for each in verdicts] == [RestartAt, RestartAt, RestartAt, GaveUp]


def test_supervisor_gives_up_on_a_crash_loop_even_if_the_program_ran_well_at_first() -> None:
    """Supervisors that count from the first start miss this case."""
    _, verdicts = simulate_runs(
        Restarts(max_restarts=3, min_uptime_us=SECOND), [(12 * SECOND, 1)] + [(200 * MS, 1)] * 10
    )
    assert len(verdicts) <= 5
    assert isinstance(verdicts[-1], GaveUp)


def test_successful_exits_after_min_uptime_do_not_count_toward_max_restarts() -> None:
    _, verdicts = simulate_runs(Restarts(max_restarts=3, min_uptime_us=SECOND), [(2 * SECOND, 0)] * 50)
    assert len(verdicts) == 50
    assert all(isinstance(each, RestartAt) for each in verdicts)


def test_crashes_older_than_the_restart_window_do_not_count_toward_the_restart_limit() -> None:
    _, verdicts = simulate_runs(Restarts(max_restarts=2, window_us=10 * SECOND), [(6 * SECOND, 1)] * 30)
    assert len(verdicts) == 30


def test_program_that_exceeded_its_restart_limit_is_tried_again_after_a_cooldown() -> None:
    _, verdicts = simulate_runs(Restarts(max_restarts=0, cooldown_us=MINUTE), [(5 * MS, 1)])
    assert isinstance(verdicts[0], GaveUp)
    assert verdicts[0].until == 5 * MS + MINUTE


@pytest.mark.parametrize(
    ("rules", "status", "verdict"),
    [
        (Restarts(autorestart=False), 1, Finished),
        (Restarts(stop_exit_codes=(0, 3)), 3, Finished),
        (Restarts(stop_exit_codes=(0, 3)), 1, RestartAt),
        (Restarts(), 78, GaveUp),
        (Restarts(), -9, RestartAt),
    ],
)
def test_exit_status_decides_whether_a_program_is_restarted(rules: Restarts, status: int, verdict: type) -> None:
    assert isinstance(ExitHistory().after(ProcessExit(0, 0, status), rules, EXACT)[1], verdict)


def test_program_that_reports_a_configuration_error_at_startup_is_not_restarted() -> None:
    assert ExitHistory().after(ProcessExit(0, 0, 78), Restarts(), EXACT)[1] == GaveUp(
        None, "it reported a configuration error"
    )
    assert isinstance(ExitHistory().after(ProcessExit(0, SECOND, 78), Restarts(), EXACT)[1], RestartAt), (
        "it was ready: a job did that"
    )


def test_program_that_once_worked_is_restarted_despite_a_configuration_error() -> None:
    """After a crash, the next start may find code that is still being deployed."""
    _, verdicts = simulate_runs(Restarts(max_restarts=3), [(12 * SECOND, -9)] + [(0, 78)] * 10)
    assert [type(each) for each in verdicts] == [RestartAt, RestartAt, RestartAt, GaveUp]
    assert isinstance(verdicts[-1], GaveUp)
    assert verdicts[-1].until is not None


def test_restart_delay_grows_by_half_after_each_crash_and_resets_after_a_healthy_run() -> None:
    rules, history, waits = Restarts(max_restarts=1000), ExitHistory(), list[int]()
    for lasted in (0, 0, 0, HEALTHY_US, 0):
        history, verdict = history.after(ProcessExit(10**9, lasted, 1), rules, EXACT)
        assert isinstance(verdict, RestartAt)
        waits.append((verdict.at - 10**9) // MS)
    assert waits == [100, 150, 225, 0, 100]


@pytest.mark.slow
@given(st.integers(1, 500), st.integers(0, 2**32))
def test_backoff_never_exceeds_maximum_plus_jitter(unstable: int, seed: int) -> None:
    history = ExitHistory(unstable=unstable)
    _, verdict = history.after(ProcessExit(0, 0, 1), Restarts(delay_us=SECOND), Random(seed))
    assert isinstance(verdict, RestartAt)
    assert SECOND < verdict.at <= SECOND + MAX_BACKOFF_US * (1 + BACKOFF_JITTER) + MS


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, MINUTE), st.sampled_from([0, 1, -9])), max_size=60), st.integers(0, 5))
def test_program_is_never_restarted_more_often_than_the_limit_within_the_time_window(
    runs: list[tuple[int, int]], most: int
) -> None:
    rules = Restarts(max_restarts=most, backoff_us=0)
    history, verdicts = simulate_runs(rules, runs)
    assert len(history.ends) <= most + 1
    assert all(isinstance(each, RestartAt) for each in verdicts[:-1])
