"""`relet uptime` reports the share of time in which each queue had a working worker."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from relet.records import formatting
from relet.records.health import QueueUptime, Span, Spans, Uptimes
from relet.rules.monitoring.health import Rules
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms
from tests.support.units import SECOND


def test_uptime_is_reported_per_queue_with_remaining_allowed_downtime(cli: Cli, shop: SampleStore) -> None:
    assert "no worker has monitored" in cli("uptime").out
    shop.run(queue="mail")
    shop.store.record_depths(0)
    shop.store.evaluate_health(Rules())
    record = cli("uptime", "--objective", "99", "--json").json
    assert conforms(record, Uptimes)
    (queue,) = (one for one in record["queues"] if one["name"] == "mail")
    assert conforms(queue, QueueUptime)
    assert conforms(queue["month"], Span)
    assert conforms(record["together"], Spans)
    assert queue["month"]["left_seconds"] <= 30 * 24 * 3600 / 100
    found = cli("uptime")
    assert found.out.splitlines()[0].split() == ["QUEUE", "DAY", "WEEK", "MONTH", "LEFT", "SINCE", "LAST", "OUTAGE"]
    assert "all together: 100 % of the time since" in found.out
    assert cli("uptime", "--objective", "100").status == 2


@pytest.mark.parametrize(
    ("part", "said"),
    [
        (1.0, "100 %"),
        (0.99996, "99.996 %"),
        (0.9999999, "99.999 %"),
        (1 - 1 / (30 * 86_400 * SECOND), "99.999 %"),
        (0.29, "29 %"),
        (0.0, "0 %"),
        (None, ""),
    ],
)
def test_percentage_is_never_rounded_up_to_100(part: float | None, said: str) -> None:
    assert formatting.percent(part) == said


@pytest.mark.parametrize(
    ("hours", "said"),
    [
        (0.5, "99.9 % of the time since 11:30 UTC"),
        (13, "99.9 % of the time since 2026-03-28 23:00 UTC"),
        (24, "99.9 % of the last day"),
    ],
)
def test_formatted_uptime_states_when_the_measured_period_began(hours: float, said: str) -> None:
    now = datetime(2026, 3, 29, 12, tzinfo=UTC)
    since = (now - timedelta(hours=hours)).isoformat()
    assert formatting.uptime(0.999, since, int(now.timestamp()) * SECOND, UTC) == said
