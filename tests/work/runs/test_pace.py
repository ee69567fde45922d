"""Test the sleep between two passes of a continuous routine, which ends early if the run has to stop."""

import asyncio
import threading
import time

import pytest

from relet.work.runs.pace import Pace
from tests.support.units import SECOND

STYLES = ["thread", "loop"]
LONG_SLEEP_US = 3_600 * SECOND
"""Longer than the time limit of a test, so a sleep that is not interrupted fails the test."""


def rest(pace: Pace, style: str) -> float:
    """Sleep in a thread or on an event loop, and return the elapsed seconds."""
    began = time.monotonic()
    if style == "thread":
        pace.sleep()
    else:
        asyncio.run(pace.sleep_on_loop())
    return time.monotonic() - began


@pytest.mark.parametrize("style", STYLES)
def test_always_running_task_sleeps_for_the_configured_time_between_iterations(style: str) -> None:
    assert rest(Pace(SECOND // 30), style) >= 0.03


@pytest.mark.parametrize("style", STYLES)
def test_looping_task_no_longer_sleeps_once_it_has_been_woken_to_stop(style: str) -> None:
    pace = Pace(LONG_SLEEP_US)
    pace.wake()
    rest(pace, style)
    rest(pace, style)


@pytest.mark.parametrize("style", STYLES)
def test_calling_wake_from_another_thread_interrupts_a_sleep_in_progress(style: str) -> None:
    pace = Pace(LONG_SLEEP_US)
    sent = threading.Event()
    waker = threading.Timer(0.02, lambda: (sent.set(), pace.wake()))
    waker.start()
    rest(pace, style)
    assert sent.is_set()
    waker.join()


@pytest.mark.parametrize("style", STYLES)
def test_sleep_of_zero_seconds_returns_immediately(style: str) -> None:
    rest(Pace(0), style)


def test_wake_call_is_harmless_after_the_event_loop_has_closed() -> None:
    pace = Pace(0)
    rest(pace, "loop")
    pace.wake()
