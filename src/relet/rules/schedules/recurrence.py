"""Recurrence rules: an interval or a cron expression, plus a policy for due times missed while no worker was running.

This module does no I/O. The same rule and times give the same results on every host with the same time zone data.
"""

from __future__ import annotations

from typing import Literal, Self, cast

import msgspec

from relet.errors import UsageError
from relet.formats.cron import LocalTimes, check, explain, parse, zone_of
from relet.formats.duration import MAX_US, Duration, format_us, to_us
from relet.formats.moment import LAST_AT
from relet.formats.textsafe import shown
from relet.runtime.clock import DAY, HOUR, MINUTE, MS, SECOND

Catchup = Literal["skip", "latest"] | int
"""The policy for due times that were missed: "skip" runs none, "latest" runs the last one, and n runs the last n."""

MAX_CATCHUP = 1_000
ON_TIME_US = MINUTE
"""A run may be this late and still count as on time, so that it gets a job even if missed runs are skipped."""

_EXAMPLES = 'every="5m" or cron="30 9 * * mon-fri"'
_UNITS = ((DAY, "day"), (HOUR, "hour"), (MINUTE, "minute"), (SECOND, "second"), (MS, "millisecond"), (1, "microsecond"))


class Due(msgspec.Struct, frozen=True):
    """The result of checking a schedule: which runs to enqueue now, and when the next run is due."""

    fire: tuple[int, ...]
    """The due times to create a job for, in ascending order."""
    missed: int
    """The number of scheduled runs that were missed and will not be made up."""
    next: int | None
    """The next due time, or None if there is none."""


class Recurrence(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The timing of a schedule: either an interval (`every_us`) or a cron expression (`cron`), but never both.

    The rule is validated on construction. `Recurrence.of` builds one from user input.

    An interval schedule is due at `anchor_at` and at every multiple of the interval from then on. Restarts and daylight
    saving changes therefore do not shift it. A cron expression is evaluated in the time zone `tz` (see
    `relet.formats.cron` for daylight saving changes).
    """

    every_us: int = 0
    anchor_at: int = 0
    cron: str = ""
    tz: str = "UTC"
    catchup: Catchup = "latest"
    jitter_us: int = 0

    def __post_init__(self) -> None:
        if bool(self.every_us) == bool(self.cron):
            raise UsageError(
                f"A schedule has either an interval or a cron expression. Give exactly one of them: {_EXAMPLES}."
            )
        if self.cron:
            check(self.cron)
        elif not SECOND <= self.every_us <= MAX_US:
            raise UsageError(
                f"every={_format_duration(self.every_us)} is not between 1 second and 100 years, the shortest and "
                f"longest interval of a schedule. Use {_EXAMPLES}."
            )
        if not 0 <= self.anchor_at <= LAST_AT:
            raise UsageError(
                f"anchor={shown(self.anchor_at)} is outside of the years 1970 to 9999 (UTC). The schedule counts its "
                "intervals from this time. Choose a time within those years."
            )
        self._check_policies()

    @classmethod
    def of(
        cls,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        tz: str | msgspec.UnsetType = msgspec.UNSET,
        catchup: Catchup = "latest",
        jitter: Duration = 0,
        anchor_at: int = 0,
    ) -> Self:
        """Build a rule from user input. Raises `UsageError` for invalid input, or for a time zone unknown to this host.

        `anchor_at` is the time in microseconds from which an interval is counted. It is the schedule's creation time,
        and is stored with the schedule.
        """
        if every is None and cron is not None:
            parse(cron)
        if tz is not msgspec.UNSET:
            zone_of(tz)
            if every is not None and cron is None:
                raise UsageError(
                    "every= cannot be combined with tz=, because an interval has a fixed length and does not follow "
                    f"a time zone's clocks. To run at a local time, use cron=, as in cron='0 6 * * *', tz={tz!r}. "
                    "Otherwise remove tz=."
                )
        every_us = 0 if every is None else to_us(every, name="every")
        if every is not None and not every_us:
            raise UsageError(f"every=0 is not valid, because the interval must not be zero. Use {_EXAMPLES}.")
        jitter_us = to_us(jitter, name="jitter")
        return cls(
            every_us=every_us,
            cron=cron or "",
            tz="UTC" if tz is msgspec.UNSET else tz,
            catchup=catchup,
            jitter_us=jitter_us,
            anchor_at=anchor_at,
        )

    def next_after(self, at_us: int) -> int | None:
        """Return the first due time after `at_us`, or None if there is none within 50 years and before the year 9800.

        Raises `UsageError` if this host does not know the time zone, as does every method that computes due times.
        """
        return self._times().next_after(at_us)

    def due(self, last_fired_us: int, now_us: int, catchup: Catchup | None = None) -> Due:
        """Return the due times after `last_fired_us`, up to and including `now_us`, for which a job should be created.

        If the clock was set back, no due time is returned a second time. The running time of this method grows with the
        number of days in the range, and not with the number of due times.
        """
        policy = _checked_catchup(self.catchup if catchup is None else catchup)
        times = self._times()
        following = times.next_after(max(last_fired_us, now_us))
        passed = times.count(last_fired_us, now_us) if last_fired_us < now_us else 0
        if not passed:
            return Due((), 0, following)
        number = min(passed, policy if isinstance(policy, int) else 1)
        fire = times.latest(number, now_us)
        if policy == "skip":
            fire = tuple(at for at in fire if now_us - at <= ON_TIME_US)
        return Due(fire, passed - len(fire), following)

    def has_same_times_as(self, other: Recurrence) -> bool:
        """Return whether both rules have the same due times, even if they are written differently."""
        return self._comparison_key == other._comparison_key

    @property
    def _comparison_key(self) -> tuple[object, ...]:
        if not self.cron:
            return self.every_us, self.anchor_at
        cron = parse(self.cron)
        sim = cron.sim
        return self.tz, cron.repeats, sim.minutes, sim.hours, sim.days, sim.months, sim.weekdays

    def start_at(self, name: str, due_at: int) -> int:
        """Return when the job for a due time should start, which is `due_at` plus a pseudo-random delay (jitter).

        The delay is a hash of the schedule's name and the due time, so every host computes the same one.
        """
        if not self.jitter_us:
            return due_at
        from hashlib import blake2b

        drawn = blake2b(f"{due_at} {name}".encode(errors="surrogatepass"), digest_size=8).digest()
        return due_at + int.from_bytes(drawn, "big") % (self.jitter_us + 1)

    def describe(self) -> str:
        """Describe the rule in English, as in "every 5 minutes" or "at 09:30 on Monday to Friday, Europe/Oslo"."""
        return f"{explain(self.cron)}, {self.tz}" if self.cron else f"every {_spell_out(self.every_us)}"

    def _times(self) -> LocalTimes | Interval:
        if self.cron:
            return LocalTimes(parse(self.cron), zone_of(self.tz))
        return Interval(self.every_us, self.anchor_at)

    def _check_policies(self) -> None:
        _checked_catchup(self.catchup)
        longest = self.every_us or DAY
        if not 0 <= self.jitter_us <= longest:
            limit = "the interval" if self.every_us else "a day"
            raise UsageError(
                f"jitter={_format_duration(self.jitter_us)} is out of range. The jitter delays each run by a random "
                f"time, and cannot be negative or longer than {limit}. Use a value from 0 to {format_us(longest)}."
            )


class Interval(msgspec.Struct, frozen=True):
    """The due times of a schedule that repeats every `every_us` microseconds, counted from `anchor_at`.

    `anchor_at` is the schedule's creation time. There are due times before it too, in case the clock was wrong at
    creation. For example, if the clock was a day ahead and is then corrected, the schedule does not stop for a day.
    """

    every_us: int
    anchor_at: int

    def next_after(self, at: int) -> int | None:
        due_at = self.anchor_at + self._count_up_to(at) * self.every_us
        return due_at if due_at <= LAST_AT else None

    def count(self, after: int, until: int) -> int:
        """Count the due times after `after`, up to and including `until`."""
        return self._count_up_to(until) - self._count_up_to(after)

    def latest(self, number: int, until: int) -> tuple[int, ...]:
        """Return the last `number` due times up to and including `until`. At least that many must exist."""
        last = self._count_up_to(until)
        return tuple(self.anchor_at + each * self.every_us for each in range(last - number, last))

    def _count_up_to(self, at: int) -> int:
        """Count the due times from the schedule's start (`anchor_at`) up to and including `at`.

        The result is zero or negative if `at` is before the start.
        """
        return (at - self.anchor_at) // self.every_us + 1


def _checked_catchup(catchup: object) -> Catchup:
    is_number = isinstance(catchup, int) and not isinstance(catchup, bool) and 1 <= catchup <= MAX_CATCHUP
    if not is_number and catchup not in ("skip", "latest"):
        number = f"a number from 1 to {MAX_CATCHUP:,} (all, up to that many)"
        raise UsageError(
            f'catchup={shown(catchup)} is not valid. This option says which missed runs to make up. Use "skip", '
            f'"latest" or {number}.'
        )
    return cast("Catchup", catchup)


def _format_duration(us: int) -> str:
    return format_us(us) if abs(us) <= MAX_US else f"{shown(us)} microseconds"


def _spell_out(us: int) -> str:
    """Spell out a duration exactly, for use after "every": "minute", "5 minutes" or "1 hour 30 minutes"."""
    parts: list[str] = []
    for size, unit in _UNITS:
        number, us = divmod(us, size)
        if number:
            parts.append(f"{number} {unit}{'' if number == 1 else 's'}")
    return parts[0].removeprefix("1 ") if len(parts) == 1 else " ".join(parts)
