"""Clocks, random numbers and ids.

All other modules get these from here and not from the operating system, so that tests can replace them.
"""

from __future__ import annotations

import json
import os
import random
import time
from base64 import urlsafe_b64encode
from typing import Protocol

from relet.runtime.forksafe import ProcessLock
from relet.runtime.platform.host import boot_id

MS = 1_000
SECOND = 1_000_000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
"""One day in microseconds. Relet uses microseconds for all times and durations internally."""

FAR_FUTURE = 2**62
"""A time in microseconds that is later than any real one. Adding a duration to it still fits in 64 bits."""
FAR_PAST = -FAR_FUTURE
"""A time in microseconds that is earlier than any real one, for something that has never happened."""

Rng = random.Random
"""A random number generator. Code that needs randomness receives one as an argument."""


class Clock(Protocol):
    """A source of time, with a wall clock (`now`) and a monotonic clock (`steady`).

    The wall clock gives the times that users see. The monotonic clock measures leases and deadlines. Readings of the
    two clocks must never be compared.
    """

    def now(self) -> int:
        """Return the wall time in microseconds since the Unix epoch (UTC). It may jump."""
        ...

    def steady(self) -> int:
        """Return a monotonic time in microseconds.

        It never jumps, and it does not advance while the host is suspended.
        """
        ...

    def boot(self) -> str:
        """Return an id that changes whenever the host restarts.

        Readings of the monotonic clock (`steady`) can be compared only if they were taken under the same id.
        """
        ...


class SystemClock:
    """The real clock of this host."""

    def __init__(self) -> None:
        self._boot = boot_id() or estimated_boot_id(self)

    def now(self) -> int:
        return time.time_ns() // 1000

    def steady(self) -> int:
        return time.monotonic_ns() // 1000

    def boot(self) -> str:
        return self._boot


class ManualClock:
    """A clock for tests, which moves only when its methods are called."""

    def __init__(self, now: int = 1_700_000_000 * SECOND) -> None:
        self._now = now
        self._steady = 0
        self._boot = "manual-1"

    def now(self) -> int:
        return self._now

    def steady(self) -> int:
        return self._steady

    def boot(self) -> str:
        return self._boot

    def advance(self, us: int) -> None:
        """Advance both the wall clock and the monotonic clock by `us` microseconds."""
        self._now += us
        self._steady += us

    def jump(self, us: int) -> None:
        """Set only the wall clock forward or back by `us` microseconds, as an administrator would."""
        self._now += us

    def reboot(self) -> None:
        """Simulate a restart of the host. The monotonic clock starts again from zero, and the boot id changes."""
        self._steady = 0
        self._boot = f"manual-{int(self._boot.rpartition('-')[2]) + 1}"


def estimated_boot_id(clock: Clock) -> str:
    """Derive a boot id from the boot time, to the minute. It also changes when the host sleeps or its clock is set.

    It is used if the system has no boot id.
    """
    return f"boot-{(clock.now() - clock.steady()) // MINUTE}"


def is_other_boot(first: str, second: str) -> bool:
    """Return whether two ids certainly belong to different boots, which an estimated id cannot prove."""
    return first != second and not (first.startswith("boot-") or second.startswith("boot-"))


class Ids:
    """Generates ids for jobs and for worker processes.

    A job id is a UUIDv7 (RFC 9562), made of milliseconds, a counter and random bits. The job ids from one instance
    always increase, even within a millisecond and when the wall clock is set back. A worker's id (its session id) is
    128 random bits.

    An instance can be used from several threads, and from a signal handler that interrupts one of its calls. A forked
    child process draws fresh random bits.
    """

    def __init__(self, clock: Clock | None = None, rng: random.Random | None = None) -> None:
        self._clock = clock or SystemClock()
        self._bits = rng.getrandbits if rng else random.SystemRandom().getrandbits
        self._lock = ProcessLock()
        self._last = 0

    def jobs(self, count: int) -> list[bytes]:
        """Return `count` new job ids of 16 bytes each, in increasing order."""
        with self._lock.here():
            tick = max((self._clock.now() // 1000) << 12, self._last + 1)
            self._last = max(self._last, tick + count - 1)
        tail = (2 << 62) | self._bits(62)
        return [_uuid7(tick + n, tail ^ n) for n in range(count)]

    def job(self) -> bytes:
        return self.jobs(1)[0]

    def session(self) -> bytes:
        """Return a new random id, such as the one that identifies a worker from its start to its exit.

        The id is never derived from the host, the process id or a name, because those can be reused.
        """
        return self._bits(128).to_bytes(16, "big")


def derived_id(at: int, *parts: object) -> bytes:
    """Return a job id with the time `at`, which is the same whenever the arguments are.

    It is a UUIDv7 whose other 74 bits are a hash. Receipts and other services remember these ids, so every release must
    compute the same ones. The parts must be strings or integers.
    """
    from hashlib import sha256  # It is slow to import, and only workers need it.

    bits = int.from_bytes(sha256(json.dumps([at, *parts]).encode()).digest())
    return _uuid7((at // MS) << 12 | bits >> 244, 2 << 62 | bits % 2**62)


def _uuid7(tick: int, tail: int) -> bytes:
    """Assemble a UUIDv7. `tick` is `milliseconds << 12 | counter`, and `tail` holds the variant and 62 random bits."""
    return ((tick >> 12) << 80 | 7 << 76 | (tick & 0xFFF) << 64 | tail).to_bytes(16, "big")


ticks = time.monotonic_ns
"""Return monotonic nanoseconds, for measuring durations. This is much cheaper than reading a `Clock`."""


def slept() -> int:
    """Return how long the host has been suspended since it booted, in microseconds, or 0 if that is unknown.

    The monotonic clock (`Clock.steady`) does not advance during this time.
    """
    with_sleep: int | None = getattr(time, "CLOCK_BOOTTIME", None)
    return 0 if with_sleep is None else (time.clock_gettime_ns(with_sleep) - time.monotonic_ns()) // 1000


def id_at(at: int) -> bytes:
    """Return the smallest job id that could have been generated at this wall time."""
    return (max(0, at) // 1000 << 80).to_bytes(16, "big")


def time_of_id(job_id: bytes) -> int:
    """Return the time at which a job's id was made, to the millisecond."""
    return int.from_bytes(job_id[:6]) * MS


def pause(us: float) -> None:
    """Sleep for `us` microseconds in the calling thread."""
    time.sleep(us / SECOND)


def jitter() -> random.Random:
    """Return a random number generator for spreading out retries and polls. Never use it for ids."""
    return random.Random(os.urandom(16))


def secret(count: int) -> str:
    """Return `count` unguessable random bytes as text that is safe in a URL and on a command line."""
    text = urlsafe_b64encode(os.urandom(count)).rstrip(b"=").decode()
    return secret(count) if text.startswith("-") else text
