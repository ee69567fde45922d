"""Recurrence rules: their due times, catching up after downtime, storage, and descriptions."""

import tomllib
from datetime import UTC, datetime, timedelta
from importlib.resources import files
from pathlib import Path
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.clock import DAY, HOUR, SECOND
from relet.errors import UsageError
from relet.formats.moment import LAST_AT
from relet.rules.schedules.recurrence import MAX_CATCHUP, ON_TIME_US, Catchup, Due, Recurrence
from tests.support.stored_rules import read_rule, stored_and_read

MINUTE = 60 * SECOND
YEAR = 365 * DAY
NOON = int(datetime(2026, 12, 5, 12, tzinfo=UTC).timestamp()) * SECOND

hourly = Recurrence.of(cron="0 * * * *")
minutely = Recurrence.of(every="1m", anchor_at=NOON)


def test_interval_schedule_is_due_at_whole_intervals_after_its_reference_time() -> None:
    rule = Recurrence.of(every="7m", anchor_at=NOON + 13)
    assert rule.next_after(NOON) == NOON + 13
    assert rule.next_after(NOON + 13) == NOON + 13 + 7 * MINUTE
    assert rule.next_after(NOON + 13 + 7 * MINUTE - 1) == NOON + 13 + 7 * MINUTE
    assert stored_and_read(rule).next_after(NOON + YEAR) == rule.next_after(NOON + YEAR)


def test_stored_interval_with_a_time_zone_is_unaffected_by_daylight_saving_time() -> None:
    rule = stored_and_read(Recurrence(every_us=DAY, tz="Europe/Oslo", anchor_at=NOON))
    due = [NOON + n * DAY for n in range(366)]
    assert [rule.next_after(each) for each in due[:-1]] == due[1:]


@pytest.mark.slow
@given(st.integers(1, 400 * 86_400), st.integers(0, 2**51), st.integers(0, 2**52), st.integers(0, 2**40))
def test_interval_neither_skips_nor_repeats_due_times(seconds: int, anchor: int, start: int, length: int) -> None:
    rule = Recurrence(every_us=seconds * SECOND, anchor_at=anchor)
    following = rule.next_after(start)
    assert following is not None
    assert following > start
    assert (following - anchor) % rule.every_us == 0
    assert following - rule.every_us <= start or following == anchor
    assert rule.next_after(following - 1) == following
    done = rule.due(start, start + length, MAX_CATCHUP)
    assert done.missed + len(done.fire) == len(range(following, start + length + 1, rule.every_us))
    assert done.fire == tuple(range(following, start + length + 1, rule.every_us))[-MAX_CATCHUP:]


def test_interval_has_no_due_time_after_year_9999() -> None:
    assert Recurrence.of(every="1d").next_after(LAST_AT) is None


def test_hourly_schedule_is_not_due_until_the_full_hour_is_reached() -> None:
    assert hourly.due(NOON, NOON) == Due((), 0, NOON + HOUR)
    assert hourly.due(NOON, NOON + HOUR - 1) == Due((), 0, NOON + HOUR)
    assert hourly.due(NOON, NOON + HOUR) == Due((NOON + HOUR,), 0, NOON + 2 * HOUR)


def test_schedule_does_not_fire_again_when_the_clock_is_set_back() -> None:
    assert hourly.due(NOON, NOON - 3 * HOUR) == Due((), 0, NOON + HOUR)


PASSED = tuple(NOON + n * HOUR for n in range(1, 6))


@pytest.mark.parametrize(
    ("catchup", "late", "fire"),
    [
        ("latest", 30 * MINUTE, PASSED[-1:]),
        (1, 30 * MINUTE, PASSED[-1:]),
        (3, 30 * MINUTE, PASSED[-3:]),
        (5, 30 * MINUTE, PASSED),
        (1_000, 30 * MINUTE, PASSED),
        ("skip", 30 * MINUTE, ()),
        ("skip", ON_TIME_US + 1, ()),
        ("skip", ON_TIME_US, PASSED[-1:]),
        ("skip", 0, PASSED[-1:]),
    ],
)
@pytest.mark.parametrize("rule", [hourly, Recurrence.of(every="1h", anchor_at=NOON)])
def test_catchup_policy_decides_which_missed_runs_are_made_up(
    rule: Recurrence, catchup: Catchup, late: int, fire: tuple[int, ...]
) -> None:
    assert rule.due(NOON, PASSED[-1] + late, catchup) == Due(fire, 5 - len(fire), NOON + 6 * HOUR)


def test_caller_can_override_how_a_schedule_catches_up_on_missed_runs() -> None:
    rule = Recurrence.of(every="1h", anchor_at=NOON, catchup=2)
    assert rule.due(NOON, PASSED[-1]).fire == PASSED[-2:]
    assert rule.due(NOON, PASSED[-1], "latest").fire == PASSED[-1:]


def test_missed_runs_of_a_once_per_second_schedule_are_counted_after_three_years_of_downtime() -> None:
    rule = Recurrence.of(every=1, anchor_at=NOON)
    until = NOON + 3 * YEAR
    assert rule.due(NOON, until) == Due((until,), 3 * YEAR // SECOND - 1, until + SECOND)
    assert rule.due(NOON, until, 3).fire == (until - 2 * SECOND, until - SECOND, until)


@pytest.mark.parametrize("zone", ["UTC", "Europe/Oslo"])
def test_missed_cron_runs_are_counted_correctly_after_thirty_years_of_downtime(zone: str) -> None:
    until = NOON + 30 * YEAR
    due = Recurrence.of(cron="* * * * *", tz=zone).due(NOON, until, 2)
    assert due == Due((until - MINUTE, until), 30 * YEAR // MINUTE - 2, until + MINUTE)


@pytest.mark.slow
@given(st.integers(0, 3 * DAY), st.integers(0, 3 * DAY), st.integers(1, 80), st.sampled_from([hourly, minutely]))
def test_every_past_due_time_is_either_fired_or_counted_as_missed(
    start: int, length: int, most: int, rule: Recurrence
) -> None:
    last, now = NOON + start, NOON + start + length
    due, passed, here = rule.due(last, now, most), list[int](), last
    while (here := rule.next_after(here) or 0) <= now:
        passed.append(here)
    assert due == Due(tuple(passed[-most:]), max(0, len(passed) - most), here)


def test_jitter_is_deterministic_and_bounded() -> None:
    rule = Recurrence.of(every="1h", jitter="30s", anchor_at=NOON)
    due = [NOON + n * HOUR for n in range(500)]
    starts = [rule.start_at("report", each) - each for each in due]
    # These values must never change, because hosts with different versions have to agree.
    assert starts[:3] == [2_506_890, 22_414_963, 26_100_050]
    assert all(0 <= each <= 30 * SECOND for each in starts)
    assert len(set(starts)) > 490
    assert starts != [rule.start_at("other", each) - each for each in due]
    assert hourly.start_at("report", NOON) == NOON


RULES = st.builds(
    Recurrence,
    every_us=st.integers(SECOND, YEAR),
    anchor_at=st.integers(0, LAST_AT),
    catchup=st.one_of(st.sampled_from(["skip", "latest"]), st.integers(1, MAX_CATCHUP)),
    jitter_us=st.integers(0, SECOND),
) | st.builds(
    Recurrence,
    cron=st.sampled_from(["@daily", "*/5 1-3 * jan,JUL mon#2"]),
    tz=st.sampled_from(["UTC", "Europe/Oslo"]),
    jitter_us=st.integers(0, DAY),
)


@pytest.mark.slow
@given(RULES)
def test_recurrence_rule_is_unchanged_after_being_formatted_and_parsed(rule: Recurrence) -> None:
    assert stored_and_read(rule) == rule


def test_unknown_fields_that_a_newer_version_wrote_into_a_stored_schedule_are_ignored() -> None:
    text = '{"every_us":5000000,"anchor_at":7,"calendar":{"holidays":["NO"]}}'
    assert read_rule(text) == Recurrence(every_us=5 * SECOND, anchor_at=7)


def test_interval_schedule_also_fires_before_its_reference_time() -> None:
    ahead = Recurrence(every_us=5 * SECOND, anchor_at=NOON + 7 * SECOND)
    assert ahead.next_after(NOON) == NOON + 2 * SECOND
    assert ahead.due(NOON - 60 * SECOND, NOON).fire == (NOON - 3 * SECOND,)


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ({"cron": "0 15 * * *"}, {"cron": "00 15 1-31 * *", "jitter": "1s", "catchup": 5}, True),
        ({"cron": "0 0 * * *"}, {"cron": "@daily"}, True),
        ({"cron": "0 15 * * *"}, {"cron": "0 15 * * *", "tz": "Europe/Oslo"}, False),
        ({"cron": "*/30 2 * * *"}, {"cron": "0,30 2 * * *"}, False),  # In a repeated hour, the first rule is due twice.
        ({"every": "60s"}, {"every": "1m"}, True),
        ({"every": "1m"}, {"every": "1m", "anchor_at": 5}, False),
        ({"every": "1m"}, {"cron": "* * * * *"}, False),
    ],
)
def test_differently_written_schedules_with_the_same_due_times_are_recognized_as_equivalent(
    one: dict[str, Any], other: dict[str, Any], same: bool
) -> None:
    assert Recurrence.of(**one).has_same_times_as(Recurrence.of(**other)) is same


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('{"every_us":5000000,"catchup":"some"}', "catchup"),
        ('{"every_us":"5m"}', "every_us"),
        ('{"cron":"* * *"}', "it has 3 fields"),
        ("{}", "either an interval or a cron expression"),
        ("[]", "array"),
        ('{"cron":"@daily"', "truncated"),
    ],
)
def test_loading_an_unreadable_stored_schedule_raises_a_usage_error(text: str, said: str) -> None:
    with pytest.raises(
        UsageError, match=rf"A stored schedule cannot be read. A newer version may have written it: .*{said}"
    ):
        read_rule(text)


@pytest.mark.slow
def test_schedule_with_an_unknown_time_zone_can_be_described_but_computing_its_next_run_raises() -> None:
    rule = read_rule('{"cron":"@daily","tz":"Mars/Olympus"}')
    assert rule.describe() == "at 00:00 every day, Mars/Olympus"
    with pytest.raises(UsageError, match="'Mars/Olympus' cannot be used: there is no such time zone on this host"):
        rule.next_after(NOON)


@pytest.mark.parametrize(
    ("given_", "said"),
    [
        ({}, "either an interval or a cron expression"),
        ({"every": 5, "cron": "@daily"}, "either an interval or a cron expression"),
        ({"every": 0}, "the interval must not be zero"),
        ({"every": 0.5}, "500ms is not between 1 second and 100 years"),
        ({"every": "soon"}, "every='soon' is not a duration"),
        ({"cron": ""}, "it has 0 fields"),
        ({"cron": "0 25 * * *"}, "hour '25' at character 3"),
        ({"every": 5, "anchor_at": -1}, "outside of the years"),
        ({"every": "5m", "jitter": "6m"}, "jitter=6m is out of range.* the interval. Use a value from 0 to 5m"),
        ({"cron": "@daily", "jitter": "25h"}, "jitter=1d1h is out of range.* a day. Use a value from 0 to 1d"),
        *(({"every": 5, "catchup": bad}, "catchup=.* is not") for bad in ("all", 0, -1, True, None, 1_001, 2.0, [])),
    ],
)
def test_invalid_recurrence_rule_is_refused(given_: dict[str, Any], said: str) -> None:
    with pytest.raises(UsageError, match=said):
        Recurrence.of(**given_)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "meant"),
    [
        ("europe/oslo", "Europe/Oslo"),
        ("Oslo", "Europe/Oslo"),
        ("Europe/Olso", "Europe/Oslo"),
        ("New York", "America/New_York"),
        ("America/Sao Paolo", "America/Sao_Paulo"),
        ("GMT+2", "Etc/GMT-2"),
        ("utc-05:00", "Etc/GMT+5"),
        ("+3", "Etc/GMT-3"),
        ("UTC+05:30", None),
        ("GMT+99", None),
        ("Mumbai", None),
        ("right/Europe/Oslo", None),
        *((odd, None) for odd in ("PST", "", "Europe", "../../etc/passwd", "x\x00", "x" * 5_000, 5, None)),
    ],
)
def test_misspelled_time_zone_gets_suggestion(zone: object, meant: str | None) -> None:
    with pytest.raises(UsageError, match="there is no such time zone on this host") as refusal:
        Recurrence.of(cron="@daily", tz=cast("str", zone))
    assert ("Did you mean" in str(refusal.value)) == (meant is not None)
    assert meant is None or f'Did you mean "{meant}"?' in str(refusal.value)


def test_without_tzdata_utc_still_works_and_other_time_zones_raise_an_error_with_an_install_hint(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    import sys
    import zoneinfo

    for name in {"tzdata", *(known for known in sys.modules if known.startswith("tzdata."))}:
        monkeypatch.setitem(sys.modules, name, None)
    monkeypatch.setattr("zoneinfo.available_timezones", set[str])
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
    try:
        assert Recurrence.of(cron="@daily").next_after(NOON) == NOON + DAY // 2
        with pytest.raises(UsageError, match=r"this host has no time zones.*pip install tzdata"):
            Recurrence.of(cron="@daily", tz="Europe/Oslo")
    finally:
        zoneinfo.reset_tzpath()


def test_older_zone_name_works_on_a_slim_host_and_its_error_names_tzdata_if_that_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import sys
    import zoneinfo

    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))["project"]
    assert "tzdata" in project["dependencies"]
    (tmp_path / "Asia").mkdir()
    (tmp_path / "Asia/Kolkata").write_bytes(files("tzdata").joinpath("zoneinfo/Asia/Kolkata").read_bytes())
    zoneinfo.reset_tzpath([tmp_path])
    try:
        zoneinfo.ZoneInfo.clear_cache()
        assert Recurrence.of(cron="30 18 * * *", tz="Asia/Calcutta").next_after(NOON) == NOON + DAY // 24
        with pytest.raises(UsageError, match=r'or "UTC"\.$'):
            Recurrence.of(cron="@daily", tz="Mars/Olympus")

        for name in [known for known in sys.modules if known.partition(".")[0] == "tzdata"]:
            monkeypatch.setitem(sys.modules, name, None)
        zoneinfo.ZoneInfo.clear_cache()
        with pytest.raises(UsageError, match=r"lacks the older names.*pip install tzdata"):
            Recurrence.of(cron="@hourly", tz="Asia/Calcutta")
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    ("given_", "words"),
    [
        ({"every": "1m"}, "every minute"),
        ({"every": "5m"}, "every 5 minutes"),
        ({"every": "1h30m"}, "every 1 hour 30 minutes"),
        ({"every": timedelta(days=1)}, "every day"),
        ({"every": 1.5}, "every 1 second 500 milliseconds"),
        ({"every": "2w"}, "every 14 days"),
        ({"cron": "0 9 * * mon-fri", "tz": "Europe/Oslo"}, "at 09:00 on Monday to Friday, Europe/Oslo"),
        ({"cron": "30 2 * * *"}, "at 02:30 every day, UTC"),
    ],
)
def test_recurrence_rule_is_described_in_plain_english(given_: dict[str, Any], words: str) -> None:
    assert Recurrence.of(**given_).describe() == words
