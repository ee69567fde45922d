"""Compute sparklines as SVG paths, and the scales of chart axes. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import NamedTuple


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
