"""Notice when jobs or batches finish, publish a value or stream text, for all callers in this process that wait."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from relet.runtime.clock import MS, Clock
from relet.store.connections.poller import Poller
from relet.store.port.streams import StreamNews, StreamPosition

FIRST_INTERVAL_US = 3 * MS
SHORT_INTERVAL_US = 10 * MS
MAX_INTERVAL_US = 250 * MS
MAX_STREAM_INTERVAL_US = 100 * MS


class Awaited(NamedTuple):
    """The id of a job or batch. With the name of a `value`, the wait also ends when the job has published that."""

    id: bytes
    value: str = ""


def poll_interval_us(waited_us: int) -> int:
    """Return the pause before the next poll. It grows quickly to 10 ms, and later to 1% of the time waited."""
    early_us = min(max(FIRST_INTERVAL_US, waited_us // 2), SHORT_INTERVAL_US)
    return min(max(early_us, waited_us // 100), MAX_INTERVAL_US)


class EndWatcher(Poller[Awaited, None]):
    """Wakes callers that are waiting for a job or batch, once it has ended or is deleted.

    Callers do not rely on being woken. They also poll their own job from time to time.
    """

    thread_name = "relet-results"

    def __init__(self, find_ended: Callable[[Sequence[Awaited]], Collection[Awaited]], clock: Clock) -> None:
        super().__init__(lambda waits: dict.fromkeys(find_ended(waits)), clock)

    def interval_us(self, waited_us: int) -> int:
        return poll_interval_us(waited_us)


class StreamWatcher(Poller[StreamPosition, StreamNews]):
    """Hands the readers of `job.stream()` their rows. Many readers get larger pieces, which leaves time for other work."""

    thread_name = "relet-streams"
    rest_per_wake_us = 400

    def interval_us(self, waited_us: int) -> int:
        return min(max(SHORT_INTERVAL_US, waited_us // 100), MAX_STREAM_INTERVAL_US)
