"""How queue limits are parsed, and that no time window ever has more starts than the rate allows."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relet.clock import DAY, SECOND
from relet.errors import UsageError
from relet.rules.limits.limits import (
    MAX_RATES,
    STEPS,
    LimitTally,
    QueueRule,
    Rate,
    decode_rates,
    encode_rates,
    format_rates,
    format_rule,
    next_at,
    parse_rates,
    parse_rule,
    remaining_capacity,
    rule_of,
    used,
)

MINUTE = 60 * SECOND
NOON = 1_700_000_000 * SECOND


@pytest.mark.parametrize(
    ("text", "rates"),
    [
        ("50/min", (Rate(50, MINUTE),)),
        ("10/s", (Rate(10, SECOND),)),
        ("5/30s", (Rate(5, 30 * SECOND),)),
        ("1 / 1h30m", (Rate(1, 90 * MINUTE),)),
        ("20000/day; 500/min", (Rate(500, MINUTE), Rate(20_000, DAY))),
        ("7/minute,9/hour", (Rate(7, MINUTE), Rate(9, 60 * MINUTE))),
        ("3/Week", (Rate(3, 7 * DAY),)),
    ],
)
def test_rates_are_parsed_from_common_notations(text: str, rates: tuple[Rate, ...]):
    assert parse_rates(text) == rates
    assert parse_rates(format_rates(rates)) == rates
    assert decode_rates(encode_rates(rates)) == rates


@pytest.mark.parametrize(
    "text",
    [
        "",
        "50",
        "/min",
        "50/",
        "0/min",
        "-1/min",
        "50/fortnight",
        "5/0s",
        "1/min;2/60s",
        "1.5/s",
        "9e9/s",
        "1/900d",
        None,
    ],
)
def test_invalid_rate_is_refused(text: str):
    with pytest.raises(UsageError):
        parse_rates(text)


@pytest.mark.parametrize("count", [0, -1, True, 1.5, "5", 10**10])
def test_invalid_concurrency_is_refused(count: int):
    with pytest.raises(UsageError, match="concurrency"):
        rule_of(concurrency=count)


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("5", QueueRule(5)),
        ("5 50/min 2/worker", QueueRule(5, 2, (Rate(50, MINUTE),))),
        ("10/s;20/min", QueueRule(None, None, (Rate(10, SECOND), Rate(20, MINUTE)))),
    ],
)
def test_queue_limit_is_unchanged_after_being_formatted_and_parsed(text: str, rule: QueueRule):
    assert parse_rule(text) == rule
    assert parse_rule(format_rule(rule)) == rule


def test_limit_rule_is_formatted_for_display():
    assert str(rule_of(1, "3/5s;50/min", 2)) == "1 at once, 3/5s, 50/min, 2 per worker"
    assert str(QueueRule()) == ""


@pytest.mark.parametrize("text", ["five", "5 6", "1/worker 2/worker", "x/worker"])
def test_invalid_limit_rule_is_refused(text: str):
    with pytest.raises(UsageError):
        parse_rule(text)


class Log:
    """A model of the store's bookkeeping for a rule: tallies by time bucket, and a log of all starts."""

    def __init__(self, rule: QueueRule) -> None:
        self.rule = rule
        self.starts: list[int] = []
        self.steps: dict[tuple[int, int], int] = {}

    @property
    def tallies(self) -> list[LimitTally]:
        return [LimitTally(window_us, step, units) for (window_us, step), units in self.steps.items()]

    def start(self, wanted: int, now: int) -> int:
        free = remaining_capacity(self.rule, 0, 0, self.tallies, now).free
        count = min(wanted, free)
        self.starts += [now] * count
        for rate in self.rule.rates:
            key = (rate.window_us, rate.step(now))
            self.steps[key] = self.steps.get(key, 0) + count
        return count


RATES = st.sampled_from(["5/s", "7/10s", "3/s;10/min", "1/60ms", "50/min"]).map(parse_rates)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(RATES, st.lists(st.tuples(st.integers(1, 20), st.integers(0, 3 * SECOND)), max_size=60), st.integers(0, MINUTE))
def test_no_time_window_ever_contains_more_job_starts_than_the_rate_limit_allows(
    rates: tuple[Rate, ...], asks: list[tuple[int, int]], offset: int
):
    log, now = Log(QueueRule(rates=rates)), NOON + offset
    for wanted, pause_us in asks:
        log.start(wanted, now)
        now += pause_us
    for units, window_us in rates:
        for first in log.starts:
            assert sum(first <= at < first + window_us for at in log.starts) <= units


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(RATES, st.lists(st.tuples(st.integers(1, 20), st.integers(0, 3 * SECOND)), min_size=1, max_size=40))
def test_rate_limit_allows_the_next_job_exactly_at_the_time_it_predicted(
    rates: tuple[Rate, ...], asks: list[tuple[int, int]]
):
    log, now = Log(QueueRule(rates=rates)), NOON
    for wanted, pause_us in asks:
        log.start(wanted, now)
        at = remaining_capacity(log.rule, 0, 0, log.tallies, now).next_at
        if at is not None:
            assert remaining_capacity(log.rule, 0, 0, log.tallies, now).free == 0
            assert remaining_capacity(log.rule, 0, 0, log.tallies, at - 1).free == 0
            assert remaining_capacity(log.rule, 0, 0, log.tallies, at).free > 0
        now += pause_us


def test_limit_of_one_job_per_minute_spaces_jobs_about_a_minute_apart():
    rate = Rate(1, MINUTE)
    at = next_at(rate, [LimitTally(MINUTE, rate.step(NOON), 1)], NOON)
    assert at is not None
    assert MINUTE <= at - NOON <= MINUTE + MINUTE // STEPS


def test_recent_job_starts_still_count_toward_the_rate_limit_after_the_clock_is_set_back():
    rate = Rate(5, MINUTE)
    tallies = [LimitTally(MINUTE, rate.step(NOON), 5)]

    assert used(rate, tallies, NOON - 30 * SECOND) == 5
    assert used(rate, tallies, NOON - 3600 * SECOND) == 0


def test_strictest_of_several_limits_decides_how_many_more_jobs_may_start():
    assert remaining_capacity(QueueRule(5, 2), 1, 0, [], NOON).free == 2
    assert remaining_capacity(QueueRule(5, 2), 4, 0, [], NOON).free == 1
    assert remaining_capacity(QueueRule(5, 2), 9, 0, [], NOON).free == 0
    assert remaining_capacity(QueueRule(5, None, (Rate(3, MINUTE),)), 0, 0, [], NOON).free == 3


def test_number_of_rates_in_one_limit_is_bounded() -> None:
    rates = [f"5/{seconds}s" for seconds in range(1, MAX_RATES + 2)]
    assert len(parse_rates(";".join(rates[:-1]))) == MAX_RATES
    with pytest.raises(UsageError, match=f"up to {MAX_RATES} rates"):
        parse_rates(";".join(rates))
