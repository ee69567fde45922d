"""The retry policy, which decides whether and when a failed job runs again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Literal

from relet.errors import DefinitionError
from relet.formats.duration import Duration, to_us
from relet.job.error_matching import error_matches
from relet.job.job import MAX_ATTEMPTS
from relet.runtime.clock import Rng

Backoff = Literal["exp", "fixed", "linear"] | Sequence[Duration] | Callable[[int], Duration]


@dataclass(frozen=True)
class Retry:
    """A retry policy: how often a failed job is tried, and how long it waits between attempts.

    - `max`: the total number of attempts, including the first. The default is 3.
    - `backoff`: how the wait grows. "exp" (the default) doubles it, "linear" adds `first` each time, and "fixed" always
      waits `first`. You can also pass a list of waits, whose last entry repeats, or a function that takes the number of
      failed attempts and returns the wait.
    - `first`: the wait before the first retry, 1 second by default.
    - `cap`: the longest "exp" or "linear" wait, 5 minutes by default.
    - `jitter`: randomly shorten "exp" and "linear" waits by up to half, so that jobs that failed together are not
      retried together. It is on by default. This is the "equal jitter" of "Exponential Backoff And Jitter" (AWS
      Architecture Blog, 2015).
    - `on`: the exception classes to retry. The default is every `Exception`.
    - `give_up_on`: exception classes never to retry, even if they match `on`.
    - `outage`: a higher number of attempts than `max`, for errors that show that a service is down. These are
      connection errors, timeouts, and HTTP statuses such as 429, 502, 503 and 504. The default is 0 (off), but a task
      without a `retry` option gets 10.
    - `retry_after`: if the error has an HTTP response with a `Retry-After` header, wait at least that long, up to a
      day. It is off by default, but on for a task without a `retry` option.

    If your task wraps one exception in another, with `raise … from cause`, Relet first looks for the outer exception in
    `on` and `give_up_on`. If it is in neither, Relet looks for the cause.

    If the task raises an `ExceptionGroup`, the job is retried only if every exception in the group qualifies for a
    retry.

    Raises DefinitionError if `max` is below 1, or if `backoff` is an unknown name or an empty list.
    """

    max: int = MAX_ATTEMPTS
    backoff: Backoff = "exp"
    first: Duration = 1
    cap: Duration = "5m"
    jitter: bool = True
    on: tuple[type[BaseException], ...] = (Exception,)
    give_up_on: tuple[type[BaseException], ...] = ()
    outage: int = 0
    retry_after: bool = False
    _waits: tuple[int, int, tuple[int, ...]] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.max < 1:
            raise DefinitionError(f"Retry(max={self.max}): a job needs at least 1 attempt.")
        if isinstance(self.backoff, str) and self.backoff not in ("exp", "fixed", "linear"):
            raise DefinitionError(
                f"Retry(backoff={self.backoff!r}) is not valid. Use 'exp', 'fixed', 'linear', a list or a function."
            )
        if not isinstance(self.backoff, str) and not callable(self.backoff) and not self.backoff:
            raise DefinitionError("Retry(backoff=[]) is not valid. List at least one delay between attempts.")
        object.__setattr__(self, "_waits", self._parse_waits())

    def _parse_waits(self) -> tuple[int, int, tuple[int, ...]]:
        """Validate the retry delays (`first`, `cap` and a `backoff` list), and return them in microseconds."""
        listed = () if isinstance(self.backoff, str) or callable(self.backoff) else self.backoff
        waits = tuple(to_us(wait, name="backoff") for wait in listed)
        return to_us(self.first, name="first"), to_us(self.cap, name="cap"), waits

    def retries(self, error: BaseException) -> bool:
        """Return whether the policy allows retrying this error, regardless of how many attempts are left."""
        return error_matches(error, self.on, self.give_up_on, one_is_enough=False)

    def wait_us(self, failed: int, rng: Rng) -> int:
        """Return the wait in microseconds after `failed` attempts have failed (1, 2, …)."""
        first, cap, listed = self._waits
        if listed:
            return listed[min(failed, len(listed)) - 1]
        if callable(self.backoff):
            return to_us(self.backoff(failed), name="backoff")
        if self.backoff == "fixed":
            return first
        full = min(cap, first * failed if self.backoff == "linear" else first << min(failed - 1, 40))
        return full - rng.randint(0, full // 2) if self.jitter else full
