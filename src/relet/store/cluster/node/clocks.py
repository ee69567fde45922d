"""Notices that this node's wall clock is wrong, which would run scheduled jobs early or late."""

from __future__ import annotations

from collections.abc import Mapping

from relet.runtime.clock import SECOND, Clock

MOST_US = 10 * SECOND
PRECISION_US = 3 * SECOND
"""A reading counts if it has appeared within so long. Two clocks that are as close as this agree."""
STALE_US = 20 * SECOND


class ClockWatch:
    """Compares the local clock with those of the other two nodes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._looked_at: int | None = None
        self._readings: Mapping[int, int] = {}
        self._fresh: dict[int, tuple[int, int]] = {}
        """By node: its wall clock, and the local steady clock when that was read."""

    def error_us(self, readings: Mapping[int, int]) -> int:
        """How far this clock is ahead of two others that agree; 0 unless it is off by more than `MOST_US`.

        `readings`: the wall clocks in the latest reports of the other nodes.
        """
        steady = self._clock.steady()
        if self._looked_at is not None and steady - self._looked_at <= PRECISION_US:
            self._fresh |= {node: (wall, steady) for node, wall in readings.items() if wall != self._readings.get(node)}
        self._looked_at, self._readings = steady, readings
        errors = [
            self._clock.now() - wall - (steady - at) for wall, at in self._fresh.values() if steady - at < STALE_US
        ]
        agreed = len(errors) == 2 and abs(errors[0] - errors[1]) <= PRECISION_US
        return errors[0] if agreed and min(map(abs, errors)) > MOST_US else 0
