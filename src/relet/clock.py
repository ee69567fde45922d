"""Clocks and units of time, for tests that give an app its clock. Their home is `relet.runtime.clock`."""

from relet.runtime.clock import DAY, HOUR, MINUTE, MS, SECOND, Clock, Ids, ManualClock, Rng, SystemClock

__all__ = ["DAY", "HOUR", "MINUTE", "MS", "SECOND", "Clock", "Ids", "ManualClock", "Rng", "SystemClock"]
