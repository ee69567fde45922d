"""Test detecting why a thread was stalled."""

import sys
import time

import pytest

from relet.clock import ManualClock
from relet.work.system.host import StallDetector
from tests.support.units import MS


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


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the sleeps of a thread")
@pytest.mark.parametrize(("wakes", "is_blamed"), [(300, True), (1, False)])
def test_stall_detector_blames_the_gil_if_the_thread_kept_waking(wakes: int, is_blamed: bool) -> None:
    clock = ManualClock()
    detector = StallDetector(clock, 50 * MS)
    for _ in range(wakes):
        time.sleep(0.0005)
    clock.advance(2000 * MS)
    detector.beat()
    assert detector.gil_was_held is is_blamed
