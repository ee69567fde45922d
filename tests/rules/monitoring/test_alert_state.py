"""Test when a channel queues an alert and its "resolved" message."""

from msgspec.structs import replace

from relet.clock import DAY, HOUR, MINUTE
from relet.rules.monitoring.alerts import MAX_UNSENT, Alert, AlertState

NOW = 100 * DAY
PROBLEM = Alert("no_worker", "critical", "No worker is running", "relet worker", "", 0)


def observe_for_a_minute(state: AlertState, start_at: int, *problems: Alert) -> None:
    for now in (start_at, start_at + MINUTE):
        state.observe(problems, (), "warning", now)


def test_new_alert_is_postponed_while_the_backlog_of_unsent_alerts_is_full() -> None:
    state = AlertState(unsent=[PROBLEM] * MAX_UNSENT)
    observe_for_a_minute(state, NOW, PROBLEM)
    assert len(state.unsent) == MAX_UNSENT
    state.unsent.clear()
    observe_for_a_minute(state, NOW + HOUR, PROBLEM)
    assert [alert.key for alert in state.unsent] == [PROBLEM.key]


def test_problem_that_returns_hours_later_gets_a_new_alert_and_recovery() -> None:
    state = AlertState()
    for start_at in (NOW, NOW + 2 * HOUR):
        observe_for_a_minute(state, start_at, PROBLEM)
        observe_for_a_minute(state, start_at + 5 * MINUTE)
    assert [alert.ended_at is not None for alert in state.unsent] == [False, True, False, True]


def test_recovery_alert_is_created_even_if_the_clock_was_set_back() -> None:
    state = AlertState()
    observe_for_a_minute(state, NOW, PROBLEM)
    state.observe([], (), "warning", NOW + 2 * MINUTE)
    observe_for_a_minute(state, NOW - DAY)
    assert [alert.ended_at for alert in state.unsent] == [None, NOW - DAY]


def test_open_alert_is_sent_again_when_its_lowest_count_has_grown_tenfold() -> None:
    state = AlertState()
    for step, count in enumerate((3, 29, 30, 299, 2, 19, 20)):
        observe_for_a_minute(state, NOW + step * HOUR, replace(PROBLEM, count=count))
    assert [alert.count for alert in state.unsent] == [3, 30, 20]


def test_open_alert_of_an_older_release_counts_from_the_first_check() -> None:
    state = AlertState(announced={PROBLEM.key: PROBLEM})
    for step, count in enumerate((50, 499, 500)):
        observe_for_a_minute(state, NOW + step * HOUR, replace(PROBLEM, count=count))
    assert [alert.count for alert in state.unsent] == [500]
