"""Test detecting why a thread was stalled."""

import time

from relet.clock import MS, ManualClock
from relet.work.system.host import StallDetector


def work(seconds: float) -> None:
    """Use the given amount of CPU time."""
    until = time.process_time() + seconds
    while time.process_time() < until:
        pass


def test_stall_detector_blames_the_gil_only_if_the_process_was_busy() -> None:
    clock = ManualClock()
    pulse = StallDetector(clock, 50 * MS)
    clock.advance(100 * MS)
    pulse.beat()
    assert not pulse.gil_was_held
    work(0.1)
    clock.advance(100 * MS)
    pulse.beat()
    assert pulse.gil_was_held
    work(0.1)
    clock.advance(40 * MS)
    pulse.beat()
    assert not pulse.gil_was_held, "it was away for a moment only"
