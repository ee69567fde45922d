"""The retry policy, which decides whether and when a failed job runs again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Literal

from relet.errors import DefinitionError
from relet.job.duration import Duration, to_us
from relet.job.error_matching import error_matches
from relet.job.job import MAX_ATTEMPTS
from relet.runtime.clock import Rng

Backoff = Literal["exp", "fixed", "linear"] | Sequence[Duration] | Callable[[int], Duration]


@dataclass(frozen=True)
class Retry:
    """A retry policy with up to `max` attempts, including the first, and waits between them as `backoff` specifies.

    `"exp"` doubles the wait from `first` (1 second) up to `cap`. `"fixed"` always waits `first`. `"linear"` adds
    `first` each time, up to `cap`. A list gives the waits one by one, and its last entry repeats. A callable receives
    the number of failed attempts and returns the wait. `jitter` randomly shortens exp and linear waits by up to half
    ("equal jitter", AWS Architecture Blog, "Exponential Backoff And Jitter", 2015), so jobs that failed together are
    not retried together.

    `outage` replaces `max`, if it is larger, while the error shows that a service is down: a connection error, a
    timeout, or an HTTP status such as 429, 502, 503 or 504. It is 10 for a task that sets no `retry`.

    Only the exceptions in `on` are retried, and never the ones in `give_up_on`. An exception group is matched by its
    members. An error that neither list names is matched by the error that it was raised `from`.
    """

    max: int = MAX_ATTEMPTS
    backoff: Backoff = "exp"
    first: Duration = 1
    cap: Duration = "5m"
    jitter: bool = True
    on: tuple[type[BaseException], ...] = (Exception,)
    give_up_on: tuple[type[BaseException], ...] = ()
    outage: int = 0
    _waits: tuple[int, int, tuple[int, ...]] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.max < 1:
            raise DefinitionError(f"Retry(max={self.max}): a job needs at least 1 attempt.")
        if isinstance(self.backoff, str) and self.backoff not in ("exp", "fixed", "linear"):
            raise DefinitionError(
                f"Retry(backoff={self.backoff!r}) is not valid. Use 'exp', 'fixed', 'linear', a list or a function."
            )
        if not isinstance(self.backoff, str) and not callable(self.backoff) and not self.backoff:
            raise DefinitionError("Retry(backoff=[]): the list of waits is empty; give at least one wait.")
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
