"""Compute the geometry of bar charts over time. This module does no I/O.

Horizontal positions are percentages, so a chart can have any width while its text keeps its size.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import NamedTuple

from relet.formats.ids import id_text
from relet.formats.moment import time_text
from relet.records.formatting import to_epoch_us
from relet.runtime.clock import SECOND, id_at
from relet.web.pages.charts import Box, y_position

SKEW_US = 5 * SECOND
BOX = Box(0, 30, 100, 176)


class Series(NamedTuple):
    """One data series of a chart, with its label, its colour and a value for each time step."""

    label: str
    tone: str
    values: Sequence[float]


class ChartColumn(NamedTuple):
    """The column for one time step that has data."""

    x: float
    at: str
    until: str
    parts: list[tuple[str, float, float]]
    """The column's rectangles, each as (colour, y, height)."""
    values: list[str]

    @property
    def before(self) -> str:
        """Return the paging cursor at which the job list opens when the user clicks this column of the chart.

        It is a made-up job id for the end of the column's time range. Job ids are ordered by time, so the list can
        start there and skip millions of newer jobs.
        """
        return id_text(id_at(to_epoch_us(self.until) + SKEW_US))


class Chart(NamedTuple):
    """The data that the template `charts.html` needs to draw a chart."""

    title: str
    series: Sequence[Series]
    width: float
    """The width of one bar's column, as a percentage of the chart's width."""
    columns: list[ChartColumn]
    ticks: list[tuple[float, str]]
    times: list[tuple[float, str]]
    time_format: str = "%H:%M"
    zone: str = ""
    """The time zone of the labels, or empty for the page's time zone."""
    job_query: str = ""
    """The job search that opens when the user clicks a bar. The link adds the bar's time range."""
    releases: Sequence[tuple[float, str, str]] = ()
    """The markers that show when new releases of the application appeared, each as (x position, name, time)."""


def chart(
    title: str,
    starts: range,
    series: Sequence[Series],
    scale_for: Callable[[float], Sequence[float]],
    format_value: Callable[[float], str],
    *,
    stacked: bool = True,
) -> Chart:
    """Build a bar chart with the first series at the bottom.

    By default, the series are stacked on top of each other. With `stacked=False`, all values are measured from zero,
    and each series must be at least as high as the one before it.
    """
    steps = list(zip(*(entry.values for entry in series), strict=True))
    tops = [list(accumulate(values) if stacked else values) for values in steps]
    scale = scale_for(max(map(max, tops)))
    columns = list[ChartColumn]()
    for at, values, levels in zip(starts, steps, tops, strict=True):
        if any(values):
            ys = [y_position(level, BOX, scale[-1]) for level in (0, *levels)]
            parts = [
                (entry.tone, ys[n + 1], round(max(1, ys[n] - ys[n + 1]), 1))
                for n, entry in enumerate(series)
                if values[n]
            ]
            columns.append(
                ChartColumn(
                    x_position(at, starts),
                    time_text(at),
                    time_text(at + starts.step),
                    parts,
                    [*map(format_value, values)],
                )
            )
    ticks = [(y_position(value, BOX, scale[-1]), format_value(value)) for value in scale]
    times = [(x_position(at, starts), time_text(at)) for at in starts[:: -(-len(starts) // 4)]]
    return Chart(title, series, round(100 / len(starts), 2), columns, ticks, times)


def x_position(at: int, starts: range) -> float:
    """Return the horizontal position of a time, as a percentage of the chart's width."""
    return round(100 * (at - starts.start) / (len(starts) * starts.step), 2)
