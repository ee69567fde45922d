"""Convert the timing of a Celery Beat entry to Relet's, for the Celery adapter and for `relet import celery`."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from importlib import import_module
from itertools import groupby
from typing import Any

from relet.errors import UsageError

_DAYS_BY_WEEK = {n: set(range(7 * n - 6, min(7 * n, 31) + 1)) for n in range(1, 6)}
"""The days in each seven-day week of a month. For example, week 2 is days 8 to 14, which contain the second Monday."""


def convert_schedule(celery: Any, beat_schedule: Any, *, relative: bool) -> dict[str, Any]:
    """Return the arguments of `Recurrence.of` for a Celery schedule. Raises UsageError if there is no equivalent."""
    schedules = import_module("celery.schedules")
    schedule: Any = schedules.maybe_schedule(beat_schedule, relative, celery)
    if schedule.__class__ is schedules.crontab:
        if schedule.nowfun is not None:
            raise UsageError(
                "the Celery crontab uses a custom clock (nowfun), which cannot be imported; write it with cron= and tz= by hand"
            )
        if not (celery.conf.timezone or celery.conf.enable_utc):
            raise UsageError(
                "the schedule has no time zone, so it uses the local time of the host that runs Celery beat; set "
                "Celery's timezone, and import again"
            )
        return {"cron": cron_of(schedule), "tz": str(celery.conf.timezone or "UTC")}
    if schedule.__class__ is not schedules.schedule:
        raise UsageError(
            f"a {schedule.__class__.__name__} schedule is neither an interval nor a crontab, so it cannot be imported"
        )
    if schedule.relative:
        raise UsageError(
            "the Celery option relative=True cannot be imported, because every= cannot round run times to the clock; "
            "rewrite this schedule with cron="
        )
    return {"every": duration_seconds(schedule.run_every)}


def cron_of(crontab: Any) -> str:
    """Convert a Celery crontab to a cron expression. Raises UsageError if there is no equivalent.

    Celery requires a day to match both day fields, whereas cron requires only one of them.
    """
    days = _cron_field(crontab.day_of_month, 1, 31)
    weekdays = _cron_field(crontab.day_of_week, 0, 6)
    if days != "*" and weekdays != "*":
        weeks = [n for n, week in _DAYS_BY_WEEK.items() if week <= crontab.day_of_month]
        if sum(len(_DAYS_BY_WEEK[n]) for n in weeks) != len(crontab.day_of_month):
            raise UsageError(
                "the Celery crontab needs both day_of_month and day_of_week to match, but cron runs when either "
                "does; schedule it by one of "
                "them, and check the other in the task"
            )
        days, weekdays = "*", ",".join(f"{day}#{n}" for day in sorted(crontab.day_of_week) for n in weeks)
    months = _cron_field(crontab.month_of_year, 1, 12)
    return f"{_cron_field(crontab.minute, 0, 59)} {_cron_field(crontab.hour, 0, 23)} {days} {months} {weekdays}"


def _cron_field(values: Collection[int], first: int, last: int) -> str:
    ordered = sorted(values)
    if len(ordered) > 2 and ordered == list(range(first, last + 1, step := ordered[1] - ordered[0])):
        return "*" if step == 1 else f"*/{step}"
    runs = [[value for _, value in run] for _, run in groupby(enumerate(ordered), lambda pair: pair[1] - pair[0])]
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def duration_seconds(value: object) -> float:
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    if not isinstance(seconds, int | float):
        raise UsageError(f"the Celery option expires or time_limit is {value!r}, which is not a duration")
    return int(seconds) if seconds == int(seconds) else seconds
