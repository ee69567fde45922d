"""How budgets are parsed, which costs they count, and when their windows end."""

import re
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.formats.moment import from_at, to_at
from relet.rules.costs.budget import (
    BudgetRule,
    BudgetUsage,
    Window,
    decode_rule,
    encode_rule,
    parse_amount,
    rule_of,
    spend,
    window_bounds,
)
from relet.rules.costs.costs import ONE, Spent

TIMES = st.integers(0, 4_000_000_000_000_000)
WINDOWS: list[Window] = ["hour", "day", "week", "month"]


def at(*when: int) -> int:
    """Return a UTC time in microseconds."""
    return to_at(datetime(*when, tzinfo=UTC), name="when")  # type: ignore[arg-type]  # year, month, day, …


@pytest.mark.parametrize(
    ("window", "began", "until"),
    [
        ("hour", (2026, 12, 31, 23), (2027, 1, 1)),
        ("day", (2026, 12, 31), (2027, 1, 1)),
        ("week", (2026, 12, 28), (2027, 1, 4)),  # Weeks start on Monday.
        ("month", (2026, 12, 1), (2027, 1, 1)),
    ],
)
def test_hourly_daily_weekly_and_monthly_budget_periods_follow_the_utc_calendar(
    window: Window, began: tuple[int, ...], until: tuple[int, ...]
):
    assert window_bounds(window, at(2026, 12, 31, 23, 59, 59)) == (at(*began), at(*until))
    assert window_bounds(window, at(*until))[0] == at(*until)


@pytest.mark.slow
@given(TIMES, st.sampled_from(WINDOWS))
def test_each_budget_period_starts_exactly_when_the_previous_one_ends(now: int, window: Window):
    began_at, until_at = window_bounds(window, now)

    assert began_at <= now < until_at
    assert window_bounds(window, until_at - 1) == (began_at, until_at)
    assert window_bounds(window, until_at)[0] == until_at
    assert from_at(until_at).time() == datetime.min.time() or window == "hour"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("20 USD/day", ("20", "USD", "day")),
        (" 0.50EUR / hour ", ("0.50", "EUR", "hour")),
        ("5_000_000 tokens/month", ("5000000", "tokens", "month")),
        ("7 unpriced tokens/week", ("7", "unpriced tokens", "week")),
    ],
)
def test_budget_text_is_parsed_into_an_amount_a_unit_and_a_period(text: str, said: tuple[str, str, str]):
    assert parse_amount(text) == said


@pytest.mark.parametrize(
    "text", ["", "20", "20 USD", "USD/day", "-1 USD/day", "0 USD/day", "nan USD/day", "1e400 USD/day", None]
)
def test_invalid_amount_is_refused(text: object):
    with pytest.raises(UsageError):
        parse_amount(text)


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"model": "m"},
        {"queue": "q", "per": "tenant"},
        {"limit": "l", "on_exceeded": "reject"},
        {"queue": "q", "on_exceeded": "explode"},
        {"queue": "q", "warn": "1.5"},
        {"queue": "q", "warn": "nan"},
        {"limit": "l", "per": "colour"},
        {"closes": "a\nb"},
    ],
)
def test_budget_that_could_never_take_effect_is_refused(given: dict[str, Any]):
    with pytest.raises(UsageError):
        rule_of("b", "1 USD/day", **given)


def test_budget_rule_is_unchanged_after_being_encoded_and_decoded():
    rule = rule_of("b", "20 USD/day", queue="ai", model="claude*", closes=["ai", "batch"], warn=0.9)

    assert decode_rule(encode_rule(rule)) == rule
    assert str(rule) == "$20.00/day"
    assert rule_of("b", "1 USD/day", queue="ai").closes == ("ai",)


def test_budget_counts_only_costs_matching_all_its_filters():
    rule = rule_of("b", "1 USD/day", queue="q", task="t", model="claude*", tenant="acme")
    spent = Spent("q", "t", "claude-3", "acme", "cost", "USD")

    assert rule.counts(spent)
    for name in ("queue", "task", "model", "tenant", "unit"):
        assert not rule.counts(spent._replace(**{name: "other"}))
    assert rule.key_of(spent) == ""
    assert rule_of("b", "1 USD/day", limit="l", per="tenant").key_of(spent) == "acme"


def _spent(rule: BudgetRule, *amounts: int) -> BudgetUsage:
    use: BudgetUsage | None = None
    for n, amount in enumerate(amounts):
        use = spend(rule, use, amount, at(2026, 1, 1) + n)
    assert use is not None
    return use


def test_budget_warns_exactly_at_its_warning_level_and_is_exceeded_exactly_at_its_limit():
    rule = rule_of("b", "1 USD/day", queue="q", warn="0.5")

    assert _spent(rule, ONE // 2 - 1).warned_at is None
    assert _spent(rule, ONE // 2).warned_at == at(2026, 1, 1)
    assert not _spent(rule, ONE - 1).closed
    assert _spent(rule, ONE - 1, 1, 5).exceeded_at == at(2026, 1, 1) + 1


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"task": "t"}, "closes="),
        ({"model": "m*"}, "closes="),
        ({"tenant": "acme", "per": "tenant"}, "whose key is the tenant"),
    ],
)
def test_spending_budget_must_name_a_queue_in_order_to_reject_new_jobs(given: dict[str, str], advice: str):
    with pytest.raises(
        UsageError, match=f"on_exceeded='reject' makes whole queues refuse new jobs.*{re.escape(advice)}"
    ):
        rule_of("b", "1 USD/day", on_exceeded="reject", **given)  # type: ignore[arg-type]  names and their texts
    assert rule_of("b", "1 USD/day", task="t", closes="ai", on_exceeded="reject").closes == ("ai",)
