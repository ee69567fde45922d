"""Fuzz the parsers of single values. Each accepted value must keep its meaning when it is printed and parsed again."""

from functools import partial

import pytest

from relet.formats import cron
from relet.formats.duration import MAX_US, format_us, to_us
from relet.formats.moment import ends_at, span_or_at, time_text
from relet.outbound.http_post import PostResult
from relet.records.formatting import parse_due_time, parse_past_time
from relet.rules.costs.budget import parse_amount
from relet.rules.limits.limits import format_rates, parse_rates
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.webhooks.webhook import LONGEST_WAIT_US, SHORTEST_WAIT_US
from relet.settings import kinds
from tests.fuzz.mutations import fuzz
from tests.support.stored_rules import stored_and_read
from tests.support.units import SECOND

NOW = 1_800_000_000 * SECOND
DURATIONS = ("30", "0.25", "250ms", "1h30m", "2d 4h", "1.5w", "5min10s7us")
ISO_TIMES = ("2030-12-31T18:00", "2030-12-31T18:00:00.5Z", "9999-12-31 23:59+14:00", "1970-01-02", "2030-W01-1")
HTTP_DATES = ("Sun, 06 Nov 2044 08:49:37 GMT", "Sunday, 06-Nov-44 08:49:37 GMT", "Sun Nov  6 08:49:37 2044")
CRON_EXPRESSIONS = ("*/15 9-17 * * mon-fri", "0 0 1,21,L jan-jun *", "5 4 * * 5L,mon#2", "0 0-23/2 LW */3 0", "@daily")

SETTINGS = {
    "count": (kinds.COUNT, ("5", "-1", " 100 ")),
    "duration": (kinds.DURATION, DURATIONS),
    "size": (kinds.SIZE, ("512M", "1.5 GiB", "1000", "2tb")),
    "queues": (kinds.QUEUES, ("email=5,default", "*=2, a.b")),
    "limits": (kinds.LIMITS, ("lead=5 50/min 2/worker,mail=10/s", "a=1/10s;100/1h30m")),
    "prices": (kinds.PRICES, ("haiku*=0.25/1.25,large=2.5/10 EUR", "free=1/2/0/0", "read=1/2/0.1/")),
    "offers": (kinds.OFFERS, ("gpu=a100,gpu=t4,spot", "region=eu, cores=8")),
    "networks": (kinds.NETWORKS, ("10.1.0.0/16,fd00::/8", "192.0.2.7")),
}


@pytest.mark.parametrize(("kind", "samples"), SETTINGS.values(), ids=SETTINGS)
def test_setting_is_unchanged_after_being_formatted_and_parsed(kind: kinds.Kind, samples: tuple[str, ...]) -> None:
    for value in fuzz(lambda text: kind.read(text, "setting"), samples):
        assert kind.read(kind.format_exact(value), "setting") == value


def test_formatted_duration_gives_the_same_text_when_parsed_and_formatted_again() -> None:
    for us in fuzz(partial(to_us, name="delay"), DURATIONS):
        assert 0 <= us <= MAX_US
        assert format_us(to_us(format_us(us), name="delay")) == format_us(us)


def test_rate_limits_are_unchanged_after_being_formatted_and_parsed() -> None:
    for rates in fuzz(parse_rates, ("50/min", "10/s;1000/day", "5 / 1h30m, 2/250ms")):
        assert parse_rates(format_rates(rates)) == rates


def test_budget_is_unchanged_after_being_formatted_and_parsed() -> None:
    for amount, unit, window in fuzz(parse_amount, ("20 USD/day", "5_000_000 tokens / month", "0.5EUR/hour")):
        assert parse_amount(f"{amount} {unit}/{window}") == (amount, unit, window)


@pytest.mark.slow
def test_cron_expression_round_trips_and_can_be_described() -> None:
    for rule in fuzz(lambda text: Recurrence.of(cron=text), CRON_EXPRESSIONS):
        assert Recurrence.of(cron=cron.parse(rule.cron).fields).has_same_times_as(rule)
        assert stored_and_read(rule) == rule
        assert rule.describe().endswith(", UTC")
        assert rule.next_after(NOW) > NOW


@pytest.mark.parametrize("parse", [parse_due_time, parse_past_time, ends_at])
def test_time_is_unchanged_after_being_formatted_and_parsed(parse) -> None:
    for at in fuzz(lambda text: parse(text, NOW, name="time"), (*ISO_TIMES, "2h")):
        if at >= 0:  # A filter such as "36500d" reaches back before 1970, and only later times can be printed.
            assert parse(time_text(at), NOW, name="time") == at


def test_retry_after_value_is_unchanged_by_formatting_and_parsing_it_again() -> None:
    for delay_us, at in fuzz(partial(span_or_at, name="delay"), ("120", *HTTP_DATES)):
        assert span_or_at(f"{delay_us}us" if at is None else time_text(at), name="delay") == (delay_us, at)


def test_any_retry_after_header_gives_a_bounded_delay_or_is_ignored() -> None:
    def parse(header: str) -> int | None:
        return PostResult(0, 429, retry_after=header).retry_after_us(NOW)

    for wait_us in fuzz(parse, ("120", *HTTP_DATES)):
        assert wait_us is None or SHORTEST_WAIT_US <= wait_us <= LONGEST_WAIT_US
