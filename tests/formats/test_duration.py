"""Durations and sizes are parsed to exact microseconds and bytes, or refused with the name of their option."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.formats.duration import MAX_US, Duration, format_us, to_bytes, to_us


@pytest.mark.parametrize(
    ("written", "us"),
    [
        (0, 0),
        (-0.0, 0),
        (30, 30_000_000),
        (0.25, 250_000),
        (timedelta(milliseconds=1.5), 1_500),
        ("250ms", 250_000),
        ("30s", 30_000_000),
        ("5m", 300_000_000),
        ("5min", 300_000_000),
        ("1h30m", 5_400_000_000),
        ("1h 30m", 5_400_000_000),
        ("1.5H", 5_400_000_000),
        ("2d", 172_800_000_000),
        ("1w", 604_800_000_000),
        ("17us", 17),
        (" 12 ", 12_000_000),
        ("0.1", 100_000),
        ("0.0000004", 0),
        (MAX_US / 1_000_000, MAX_US),
    ],
)
def test_every_duration_notation_is_parsed(written: Duration, us: int) -> None:
    assert to_us(written, name="timeout") == us


@pytest.mark.parametrize(
    "written",
    [
        *("", "soon", "5x", "5m5m", "30s1h", "1h-3m", "1e3", "nan", "inf", "٣s", "5m\x00", "1" * 200),
        *(True, None, [5], b"5m"),
        *(-1, -0.001, "-5m", "-3", timedelta(microseconds=-1), float("nan"), float("inf"), float("-inf")),
        *(MAX_US, 1e300, 10**400, "5300w", timedelta.max, "9" * 90),
    ],
)
def test_invalid_duration_is_refused_with_an_error_that_names_the_option(written: Duration) -> None:
    with pytest.raises(UsageError, match=r"^timeout=.*1h30m") as refusal:
        to_us(written, name="timeout")
    assert len(str(refusal.value)) < 300


@pytest.mark.slow
@given(st.timedeltas(timedelta(0), timedelta(microseconds=MAX_US)))
def test_timedelta_is_converted_to_microseconds_without_rounding(span: timedelta) -> None:
    assert timedelta(microseconds=to_us(span, name="x")) == span


@given(st.integers(0, MAX_US))
def test_duration_text_converts_exactly_to_microseconds(us: int) -> None:
    assert to_us(f"{us}us", name="x") == us
    assert to_us(f"{us // 1_000_000}.{us % 1_000_000:06}", name="x") == us


@pytest.mark.slow
@given(st.one_of(st.text(max_size=20), st.floats(), st.integers(), st.text("0123456789.smhdwu -", max_size=12)))
def test_arbitrary_input_is_either_parsed_to_a_duration_in_the_allowed_range_or_refused(written: Duration) -> None:
    try:
        us = to_us(written, name="x")
    except UsageError:
        return
    assert 0 <= us <= MAX_US


@pytest.mark.parametrize(
    ("us", "shown"),
    [
        (0, "0s"),
        (850, "850us"),
        (1_000, "1ms"),
        (1_250, "1.3ms"),
        (17_000, "17ms"),
        (999_499, "999ms"),
        (999_500, "1s"),
        (8_200_000, "8.2s"),
        (30_000_000, "30s"),
        (59_949_999, "59.9s"),
        (59_950_000, "1m"),
        (360_000_000, "6m"),
        (365_000_000, "6m5s"),
        (3_599_600_000, "1h"),
        (5_400_000_000, "1h30m"),
        (86_399_999_999, "1d"),
        (187_200_000_000, "2d4h"),
        (MAX_US, "36525d"),
        (-17_000, "-17ms"),
    ],
)
def test_duration_is_formatted_for_display(us: int, shown: str) -> None:
    assert format_us(us) == shown


@given(st.integers(0, MAX_US - 86_400_000_000))
def test_formatted_duration_parses_back_within_five_percent(us: int) -> None:
    assert abs(to_us(format_us(us), name="x") - us) <= us / 20


@given(st.integers(0, MAX_US), st.integers(0, MAX_US))
def test_formatting_durations_preserves_their_order(one: int, other: int) -> None:
    shorter, longer = sorted((one, other))
    assert to_us(format_us(shorter), name="x") <= to_us(format_us(longer), name="x")


@pytest.mark.parametrize(
    ("written", "count"),
    [
        (1, 1),
        ("17", 17),
        ("256k", 2**18),
        ("512M", 2**29),
        ("512 MB", 2**29),
        ("1GiB", 2**30),
        ("1.5g", 3 * 2**29),
        ("1T", 2**40),
    ],
)
def test_size_suffixes_such_as_k_and_mb_are_parsed_as_powers_of_1024(written: int | str, count: int) -> None:
    assert to_bytes(written) == count


@pytest.mark.parametrize(
    "written", [0, -1, "0", "0.0001k", "-1M", "1P", "M", "", "1e3", True, None, 1.5, 2**63, "9" * 30 + "T"]
)
def test_invalid_size_is_refused_with_an_error_that_names_the_option(written: int | str) -> None:
    with pytest.raises(UsageError, match=r"^memory: .*512M"):
        to_bytes(written, name="memory")


@pytest.mark.parametrize("written", ["1M", "6 M", "1.5M", "in 3M", "2M from now"])
def test_lone_capital_m_is_refused_because_it_may_mean_months(written: str) -> None:
    with pytest.raises(UsageError, match="may mean minutes or months"):
        to_us(written, name="every")


def test_capital_m_means_minutes_where_months_are_impossible() -> None:
    assert [to_us(text, name="delay") / 1e6 for text in ("1H30M", "5M30S", "5 MIN", "250MS")] == [5400, 330, 300, 0.25]
