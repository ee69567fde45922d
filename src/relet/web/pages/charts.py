"""Compute the geometry of sparklines and bar charts. This module does no I/O.

Sparklines are SVG paths. The horizontal positions of a bar chart are percentages, so it can have any width while its
text keeps its size.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import accumulate
from math import ceil
from typing import NamedTuple

from relet.formats.ids import id_text
from relet.formats.moment import time_text
from relet.records.formatting import to_epoch_us
from relet.runtime.clock import SECOND, id_at

# ── Sparklines and axes ──


class Spark(NamedTuple):
    """A sparkline, as SVG paths for the line and for the area below it."""

    line: str
    area: str


class Box(NamedTuple):
    """The rectangle of an SVG image in which values are drawn."""

    left: float
    top: float
    right: float
    bottom: float


SPARK = Box(0, 2, 120, 27)


def spark(values: Sequence[float], box: Box = SPARK, top: float | None = None) -> Spark | None:
    """Return a sparkline of the values from left to right, or None if there are fewer than two."""
    if len(values) < 2:
        return None
    top = top or max(values) or 1.0
    line = _path(values, box, top)
    return Spark(line, f"{line} L{box.right:.1f} {box.bottom:.1f} L{box.left:.1f} {box.bottom:.1f} Z")


def ticks_with_spacing(maximum: float, spacings: Sequence[float], steps: int = 4) -> list[float]:
    """Return evenly spaced axis ticks from zero to at least `maximum`.

    The spacing is the smallest one in `spacings` that reaches `maximum` in at most `steps` intervals.
    """
    step = next((spacing for spacing in spacings if spacing * steps >= maximum), spacings[-1])
    count = max(1, ceil(maximum / step))
    return [step * n for n in range(count + 1)]


def round_ticks(maximum: float, steps: int = 4) -> list[float]:
    """Return round axis ticks from zero to at least `maximum`."""
    rough = (maximum or 1.0) / steps
    power = 10.0 ** len(str(int(rough))[1:]) if rough >= 1 else _power_of_ten_below(rough)
    step = next(power * factor for factor in (1, 2, 2.5, 5, 10) if power * factor >= rough)
    count = 1
    while step * count < maximum:
        count += 1
    return [step * n for n in range(count + 1)]


def _power_of_ten_below(rough: float) -> float:
    power = 1.0
    while power > rough:
        power /= 10
    return power


def y_position(value: float, box: Box, top: float) -> float:
    """Return the y coordinate of a value in a box whose upper edge represents `top`."""
    return round(box.bottom - (box.bottom - box.top) * value / top, 1)


def _points(values: Sequence[float], box: Box, top: float) -> list[tuple[float, float]]:
    x_step = (box.right - box.left) / max(1, len(values) - 1)
    return [(box.left + x_step * n, y_position(value, box, top)) for n, value in enumerate(values)]


def _path(values: Sequence[float], box: Box, top: float) -> str:
    return "M" + " L".join(f"{x:.1f} {y:.1f}" for x, y in _points(values, box, top))


# ── Bar charts over time ──


SKEW_US = 5 * SECOND
BOX = Box(0, 30, 100, 176)


class Series(NamedTuple):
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
