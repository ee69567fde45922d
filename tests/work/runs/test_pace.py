"""Test the sleep between two passes of a continuous routine, which ends early if the run has to stop."""

import asyncio
import threading
import time

import pytest

from relet.clock import SECOND
from relet.work.runs.pace import Pace

STYLES = ["thread", "loop"]
SOON_S = 5.0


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
    assert 0.03 <= rest(Pace(SECOND // 30), style) < SOON_S


@pytest.mark.parametrize("style", STYLES)
def test_pause_between_iterations_is_always_skipped_once_it_has_been_woken(style: str) -> None:
    pace = Pace(3_600 * SECOND)
    pace.wake()
    assert rest(pace, style) < SOON_S
    assert rest(pace, style) < SOON_S


@pytest.mark.parametrize("style", STYLES)
def test_calling_wake_from_another_thread_interrupts_a_sleep_in_progress(style: str) -> None:
    pace = Pace(3_600 * SECOND)
    waker = threading.Timer(0.02, pace.wake)
    waker.start()
    assert rest(pace, style) < SOON_S
    waker.join()


@pytest.mark.parametrize("style", STYLES)
def test_zero_length_sleep_returns_promptly(style: str) -> None:
    assert rest(Pace(0), style) < SOON_S


def test_waking_the_pause_between_iterations_is_harmless_after_the_event_loop_has_closed() -> None:
    pace = Pace(0)
    rest(pace, "loop")
    pace.wake()
