"""How cron expressions are parsed, refused and described."""

from itertools import takewhile

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from relet.clock import DAY, HOUR, SECOND
from relet.errors import UsageError
from relet.formats.cron import MACROS, explain, parse

MINUTE = 60 * SECOND


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("* * * * *", "every minute"),
        ("30 9 * * mon-fri", "at 09:30 on Monday to Friday"),
        ("30 9 * * 1-5", "at 09:30 on Monday to Friday"),
        ("  0   0 1 JAN *  ", "at 00:00 on January 1"),
        ("*/15 * * * *", "every 15th minute of every hour"),
        ("0 0 1 * mon", "at 00:00 on the first day of month and on Monday"),
        ("0 0 * * mon#1", "at 00:00 on the first Monday of the month"),
        ("0 0 L * *", "at 00:00 on the last day of every month"),
        ("@daily", "at 00:00 every day"),
        ("@Weekly", "at 00:00 on Sunday"),
    ],
)
def test_cron_expression_is_described_in_words(text: str, words: str) -> None:
    assert explain(text) == words


@pytest.mark.parametrize("word", MACROS)
def test_cron_shorthand_such_as_daily_expands_to_its_five_field_expression(word: str) -> None:
    assert parse(f" {word.upper()} ").fields == MACROS[word]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("0 25 * * *", "hour '25' at character 3 is not valid. Allowed values are 0 to 23."),
        ("60 * * * *", "minute '60' at character 1 is not valid. Allowed values are 0 to 59."),
        ("1,2,x * * * *", "minute 'x' at character 5"),
        ("1,,2 * * * *", "minute '' at character 3"),
        ("1, * * * *", "minute '' at character 3"),
        (", * * * *", "minute '' at character 1"),
        ("0 0 32 * *", "day of the month '32' at character 5"),
        ("0 0 ? * *", "day of the month '?' at character 5 is not valid. Write * to match any value."),
        ("0 0 * foo *", "month 'foo' at character 7 is not valid. Allowed values are 1 to 12, or jan to dec."),
        ("0   0 * * 8", "day of the week '8' at character 11"),
        ("0 0 * * fri-mon", "A range must ascend. Split one that wraps around"),
        ("*/0 * * * *", "minute '*/0' at character 1 is not valid"),
        ("*/90 * * * *", "'*/90' at character 1 has a step larger than 60.*every=\"90m\""),
        ("5-5/10 * * * *", "minute '5-5/10' at character 1 has a step on a range of only one value"),
        ("0 0 * * fri-05/2", "has a step on a range of only one value"),
        ("0 */25 * * *", "hour '*/25' at character 3 has a step larger than 24"),
        ("*/" + "9" * 190 + " * * * *", "minute .*is not valid|has a step larger"),
        ("* * * * * *", 'it has 6 fields; a schedule has 5.*every="10s"'),
        ("* * * *", "it has 4 fields; a schedule has 5"),
        ("*", "it has 1 field;"),
        ("", "it has 0 fields"),
        ("@reboot", "cannot run at boot time. Use one of @hourly, @daily"),
        ("@sometimes", "unknown macro"),
        ("0 0 30 2 *", "no date in 50 years matches"),
        ("* * */20 * 1L", "no date in 50 years matches"),
        ("1" * 201, "longer than 200 characters"),
        (None, "expected text, got NoneType"),
    ],
)
def test_invalid_cron_expression_is_refused_with_the_position_of_the_mistake_and_an_example(
    text: str, said: str
) -> None:
    pattern = said.replace("?", r"\?").replace("'*/", r"'\*/").replace(" * ", r" \* ")
    with pytest.raises(UsageError, match=pattern) as refusal:
        parse(text)
    assert str(refusal.value).startswith("cron")
    assert "Example" in str(refusal.value) or "@daily" in str(refusal.value)
    assert len(str(refusal.value)) < 500


FIELD = st.text("0123456789*/,-#LlWw?", min_size=1, max_size=8)
WORDS = st.sampled_from(["*", "mon-fri", "*/5", "jan", "L", "LW", "5L", "sun#2", "1-5/2", "²", "ß", "\x00", "\uff11"])


@pytest.mark.slow
@given(st.one_of(st.text(max_size=30), st.lists(st.one_of(FIELD, WORDS), min_size=4, max_size=6).map(" ".join)))
@example("0 0 L/2 * *")
@example("0 0 * * L")
@example("0 0 * * 1L,2#3/4")
@example("9-5/*/2 * * * *")
@example("\x1c* * * * *")
def test_arbitrary_text_is_either_parsed_to_a_working_cron_expression_or_refused(text: str) -> None:
    try:
        cron = parse(text)
    except UsageError:
        return
    found = next(cron.matches_from(1_700_000_000 * SECOND), None)
    assert found is None or found % MINUTE == 0
    assert explain(text)
    assert explain(cron.fields) == explain(text)


@given(
    st.integers(0, 40_000 * DAY),
    st.integers(0, 3 * DAY),
    st.sampled_from(["*/7 * * * *", "5,35 0-12/3 * * 1-5", "0 0 L * *"]),
)
def test_counting_the_due_times_of_a_cron_expression_agrees_with_listing_them_one_by_one(
    low: int, length: int, text: str
) -> None:
    cron = parse(text)
    steps = sum(1 for _ in takewhile(lambda local: local < low + length, cron.matches_from(low)))
    assert cron.count(low, low + length) == steps
    assert cron.count(low + length, low) == 0


@pytest.mark.parametrize(("text", "hourly", "repeats"), [
    ("0 * * * *", True, True),
    ("5 0-23 * * *", True, True),
    ("*/15 1-5 * * *", False, True),
    ("0-59/15 1-5 * * *", False, False),
    ("0 */2 * * *", False, False),
    ("0 2 * * *", False, False),
])  # fmt: skip
def test_cron_parser_detects_which_schedules_repeat_when_clocks_go_back(text: str, hourly: bool, repeats: bool) -> None:
    cron = parse(text)
    assert (cron.hourly, cron.repeats) == (hourly, repeats)


def test_cron_matches_either_day_of_month_or_weekday_unless_one_of_them_starts_with_an_asterisk() -> None:
    first = 0
    assert parse("0 0 1 * mon").count(first, 28 * DAY) == 5  # 1 January 1970 was a Thursday
    assert parse("0 0 */2 * mon").count(first, 28 * DAY) == 2
    assert parse("0 0 * * mon").count(first + HOUR, 28 * DAY) == 4
