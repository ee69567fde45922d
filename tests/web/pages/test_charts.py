"""Test the SVG geometry of charts."""

from relet.web.pages.charts import Box, Series, chart, round_ticks, spark

BOX = Box(0, 0, 20, 10)


def test_bar_chart_stacks_its_series_and_draws_no_bar_for_an_empty_interval():
    series = [Series("dead", "dead", [0, 1]), Series("good", "succeeded", [0, 3])]
    (column,) = chart("Runs", range(0, 120_000_000, 60_000_000), series, round_ticks, str).columns
    assert (column.x, column.at, column.until) == (50, "1970-01-01T00:01:00Z", "1970-01-01T00:02:00Z")
    assert (column.parts, column.values) == ([("dead", 139.5, 36.5), ("succeeded", 30, 109.5)], ["1", "3"])


def test_sparkline_spans_the_full_width_of_its_box():
    found = spark([0, 0, 2], BOX)
    assert found is not None
    assert found.line == "M0.0 10.0 L10.0 10.0 L20.0 0.0"
    assert spark([1], BOX) is None
