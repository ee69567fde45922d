"""`ctx.limits`: the shared concurrency and rate limits that apply to the running job.

ctx.limits["stripe"].pause(until=response.headers["Retry-After"])
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime

from relet.errors import UsageError
from relet.formats.duration import Duration
from relet.formats.moment import span_or_at
from relet.rules.limits.keyed_limits import LimitRequest
from relet.store.port.values import JobUpdate, LimitPause


class PassedLimit:
    """One shared concurrency or rate limit (`Limit`) that applies to the running job."""

    def __init__(self, name: str, key: str, units: int, note: Callable[[JobUpdate], None]) -> None:
        self.name = name
        self.key = key
        """The group in which the limit counts this job, such as the customer id for a per-customer limit.

        It is "" if the limit counts all jobs together.
        """
        self.units = units
        """How much of the rate limit this job uses. For example, a job with 5 units uses a tenth of the rate "50/min".
        """
        self._note = note

    def pause(self, until: datetime | Duration) -> None:
        """Stop further jobs from starting under this limit for a while, for example after a "too many requests"
        response.

            ctx.limits["stripe"].pause(until=response.headers["Retry-After"])      # then raise RetryLater(…), or return

        If the limit is counted separately for each customer or other key, only jobs with the same key as the running
        job are paused. Jobs that have already passed the limit still run. If this job is then snoozed or retried, it
        keeps its place at the front.

        `until` is a datetime, a duration from now (also a number of seconds), or an HTTP date. The pause applies to all
        workers, and takes effect when this worker next writes to the database. It never shortens an existing pause.
        Raises UsageError if `until` has none of these forms.
        """
        self._note(LimitPause(self.name, self.key, *span_or_at(until, name="until")))


class PassedLimits:
    """The type of `ctx.limits`: the shared concurrency and rate limits that apply to the running job, by name."""

    def __init__(self, gates: Sequence[LimitRequest], note: Callable[[JobUpdate], None]) -> None:
        self._by_name = {name: PassedLimit(name, key, units, note) for name, key, units in gates}

    def __getitem__(self, name: str) -> PassedLimit:
        """Return the limit with this name. Raises UsageError if the job is not subject to it."""
        if name not in self._by_name:
            known = ", ".join(self._by_name) or "none"
            raise UsageError(f"This job has no limit named {name!r}. Its limits are: {known}.")
        return self._by_name[name]

    def __iter__(self) -> Iterator[PassedLimit]:
        return iter(self._by_name.values())

    def __len__(self) -> int:
        return len(self._by_name)
