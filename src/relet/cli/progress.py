"""Show how far a long search or bulk change has come."""

from __future__ import annotations

from relet.cli.output import Output
from relet.runtime.clock import SECOND, Clock

INTERVAL_US = 2 * SECOND


class ScanProgress:
    """A callback that prints its totals on stderr every two seconds, if that is a terminal."""

    def __init__(self, out: Output, clock: Clock) -> None:
        self._out = out
        self._clock = clock
        self._printed_at = clock.steady()
        self._searched = 0
        self._changed = 0

    def __call__(self, searched: int, changed: int) -> None:
        self._searched += searched
        self._changed += changed
        now = self._clock.steady()
        if now - self._printed_at >= INTERVAL_US and self._out.stderr.isatty():
            self._printed_at = now
            totals = {"searched": self._searched, "changed": self._changed}
            parts = [f"{verb} {count:,} jobs" for verb, count in totals.items() if count]
            self._out.info(f"{', '.join(parts) or 'searching'} so far")
