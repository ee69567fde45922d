"""Test page components that need no store: charts, counts and template filters."""

import pytest

from relet.web import filters
from relet.web.pages.charts import SPARK, round_ticks, spark


@pytest.mark.parametrize(
    ("most", "top", "steps"),
    [(0, 0.25, 1), (3, 3, 3), (4, 4, 4), (97, 100, 4), (204, 300, 3), (0.7, 0.8, 4), (12_345, 15_000, 3)],
)
def test_axis_ticks_cover_zero_to_maximum(most: float, top: float, steps: int):
    scale = round_ticks(most)
    assert scale[0] == 0
    assert scale[-1] == pytest.approx(top)
    assert len(scale) == steps + 1


def test_sparkline_is_scaled_to_fill_its_drawing_area_exactly():
    drawn = spark([0, 5, 10])
    assert drawn is not None
    assert drawn.line == f"M{SPARK.left:.1f} {SPARK.bottom:.1f} L60.0 14.5 L{SPARK.right:.1f} {SPARK.top:.1f}"
    assert spark([3]) is None
    assert spark([0, 0]) is not None


def test_count_of_ten_thousand_is_shown_with_a_plus_sign():
    assert filters.count(9_999) == "9,999"
    assert filters.count(10_000) == "10,000+"


def test_dashboard_omits_a_suggested_cli_command_when_the_page_makes_it_unnecessary():
    assert filters.reason("It succeeded 2s ago. See its result: relet jobs show 1") == ("It succeeded 2s ago.", "")
    nobody = "No worker is running for queue email. Start one: relet worker -q email"
    assert filters.reason(nobody) == ("No worker is running for queue email. Start one:", "relet worker -q email")
    assert filters.reason("It waits.") == ("It waits.", "")


def test_displayed_database_name_omits_the_host_and_credentials():
    assert filters.store_name("postgresql://relet:hidden@db.internal:5432/shop?sslmode=require") == "PostgreSQL · shop"
    assert filters.store_name("sqlite:////var/lib/jobs.db") == "SQLite · jobs.db"


def test_relative_time_is_more_precise_for_the_future_than_for_the_past():
    now = "2026-01-02T00:00:00Z"
    assert [filters.ago(text, now) for text in ("2026-01-01T23:59:59.5Z", "2026-01-01T22:10:00Z")] == ["0s", "1h"]
    assert filters.ago("2026-01-02T00:01:17.9Z", now) == "in 1m17s"
