"""Cost amounts are exact, and invalid amounts are refused."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.job.job import Options
from relet.rules.costs.costs import ONE, amount_of, decimal_of, model_of, money_text, start_of, tenant_of, total_of
from relet.runtime.clock import DAY, HOUR

AMOUNTS = st.decimals(0, 10**15, allow_nan=False, allow_infinity=False, places=12)


@pytest.mark.slow
@given(AMOUNTS)
def test_cost_totals_keep_twelve_decimal_places_exactly(amount: Decimal):
    total = total_of(amount_of("cost", amount))

    assert total is not None
    assert decimal_of(total) == amount


@pytest.mark.parametrize(
    "amount", ["nan", "inf", "-inf", "-0.01", "1e400", "1e16", "a lot", "", "--1", float("nan"), -1]
)
def test_invalid_amount_is_refused_and_not_summed(amount: object):
    with pytest.raises(UsageError):
        amount_of("cost", amount)
    assert total_of(str(amount)) is None


def test_costs_are_stored_exactly_but_summed_with_twelve_decimal_places():
    text = amount_of("cost", "0.123456789012345678901234567890")

    assert text == "0.123456789012345678901234567890"
    assert total_of(text) == 123_456_789_012
    assert total_of("1e-400") == 0


def test_costs_are_assigned_to_days_and_hours_by_utc_time():
    night = 1_774_742_399_999_999  # 2026-03-28T23:59:59.999999Z, just before daylight saving time starts in Europe.

    assert start_of(night, DAY) == 1_774_656_000_000_000
    assert start_of(night + 1, DAY) == 1_774_742_400_000_000
    assert start_of(night + 1 + 90 * 60 * 10**6, HOUR) == 1_774_742_400_000_000 + HOUR


@pytest.mark.parametrize("details", [None, "{}", '{"model": 5}', '["model"]', '{"model": ', '"model"'])
def test_model_name_is_empty_when_the_usage_details_contain_no_valid_one(details: str | None):
    assert model_of(details) == ""


def test_cost_goes_to_the_tenant_of_a_job_or_else_to_its_tenant_tag():
    assert tenant_of(Options(fair="acme", tags={"tenant": "other"})) == "acme"
    assert tenant_of(Options(tags={"tenant": "other"})) == "other"
    assert tenant_of(Options()) == ""


@pytest.mark.parametrize(
    ("amount", "unit", "text"),
    [
        ("0.0125", "USD", "$0.0125"),
        ("0.1875", "USD", "$0.1875"),
        ("12", "USD", "$12.00"),
        ("1234567.891", "EUR", "€1,234,567.891"),
        ("0.0000025", "USD", "$0.0000025"),
        ("0", "USD", "$0.00"),
        ("3.5", "CHF", "3.50 CHF"),
        ("37500", "tokens", "37,500 tokens"),
        ("3.25", "gpu_seconds", "3.25 gpu_seconds"),
        ("1e15", "bytes", "1,000,000,000,000,000 bytes"),
    ],
)
def test_amounts_are_formatted_for_display(amount: str, unit: str, text: str):
    assert money_text(Decimal(amount), unit) == text


def test_cost_total_stored_as_an_integer_converts_back_to_a_decimal_amount():
    assert decimal_of(3 * ONE) == 3
    assert str(decimal_of(ONE // 4)) == "0.25"
    assert decimal_of(0) == 0
