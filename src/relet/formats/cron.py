"""Parse five-field cron expressions and match them against local times. Time zones are handled in `localtime`.

A local time is a wall-clock reading without a time zone, expressed as microseconds since 1970-01-01 00:00.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from datetime import date, datetime, timedelta
from typing import TYPE_CHECKING

import msgspec

from relet.errors import UsageError
from relet.formats.textsafe import shown
from relet.runtime.clock import DAY, HOUR, MINUTE

if TYPE_CHECKING:
    from cronsim import CronSim


MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_FIELDS = (
    ("minute", "0 to 59", 60),
    ("hour", "0 to 23", 24),
    ("day of the month", "1 to 31, L for the last, LW for the last weekday", 31),
    ("month", "1 to 12, or jan to dec", 12),
    ("day of the week", "0 to 7 (0 and 7 are Sunday), or sun to sat; mon#1 is the first Monday, 5L the last Friday", 7),
)
_EXAMPLE = 'Example: "30 9 * * mon-fri" is 09:30 on Monday to Friday.'
_ORDINALS = {"1": "1st", "2": "2nd", "3": "3rd"}
_LONGEST_TEXT = 200
_PROBED_FROM = datetime(2000, 1, 1)  # noqa: DTZ001 - local times have no time zone
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - a local time
_EPOCH_DAY = _EPOCH.toordinal()
_LAST = (datetime(9900, 1, 1) - _EPOCH) // timedelta(microseconds=1)  # noqa: DTZ001 - a local time


class Cron(msgspec.Struct, frozen=True):
    """A parsed and validated cron expression.

    The fields `hourly` and `repeats` determine its behaviour at daylight saving changes (see `relet.formats.localtime`).
    """

    fields: str
    """The five fields, separated by single spaces."""
    sim: CronSim
    hourly: bool
    """Whether the cron expression matches all 24 hours of the day, as "15 * * * *" does.

    Such a schedule keeps running every hour when daylight saving time starts or ends. Other schedules keep their local
    time of day.
    """
    repeats: bool
    """Whether the schedule also runs in the repeated hour when the clocks go back at the end of daylight saving time.
    """

    def matches_from(self, local: int) -> Iterator[int]:
        """Yield the matching local times from `local` on, in ascending order.

        Stop if there is no match within 50 years, or after the year 9900.
        """
        if local <= _LAST:
            for match in _cronsim(self.fields, _EPOCH + timedelta(microseconds=local - 1)):
                yield (match - _EPOCH) // timedelta(microseconds=1)

    def count(self, low: int, top: int) -> int:
        """Count the local times that match the cron expression, from `low` up to but excluding `top`.

        The running time grows with the number of days in that range.
        """
        if top <= low:
            return 0
        days = sum(self._matches_day(day) for day in range(low // DAY, top // DAY))
        return (
            days * len(self.sim.hours) * len(self.sim.minutes)
            - self._count_earlier_that_day(low)
            + self._count_earlier_that_day(top)
        )

    def explain(self) -> str:
        """Describe the expression in English, for example "at 09:30 on Monday to Friday"."""
        text = self.sim.explain().replace(" through ", " to ")
        # Correct the ordinals "21th", "22th", "23th" and "31th", which the cronsim library gets wrong.
        text = re.sub(r"\b([2-5])([123])th\b", lambda day: day[1] + _ORDINALS[day[2]], text)
        return text[0].lower() + text[1:]

    def _count_earlier_that_day(self, local: int) -> int:
        """Count the matching times that come before `local` on the same day."""
        day, rest = divmod(local, DAY)
        if not self._matches_day(day):
            return 0
        hour, rest = divmod(rest, HOUR)
        minute = -(-rest // MINUTE)
        in_hour = sum(each < minute for each in self.sim.minutes) if hour in self.sim.hours else 0
        return sum(each < hour for each in self.sim.hours) * len(self.sim.minutes) + in_hour

    def _matches_day(self, day: int) -> bool:
        when = date.fromordinal(_EPOCH_DAY + day)
        return when.month in self.sim.months and self.sim.match_day(when)


def parse(text: str) -> Cron:
    """Parse a cron expression: five fields as in Debian's cron, or a macro such as `@daily`.

    Names are case-insensitive. If either of the two day fields begins with `*`, a day must match both fields. Otherwise
    it must match one of them. Raises `UsageError` with the problem and its position.
    """
    if not isinstance(text, str):  # pyright: ignore[reportUnnecessaryIsInstance]  callers may not use a type checker
        raise UsageError(f"cron: expected text, got {type(text).__name__}. {_EXAMPLE}")
    if len(text) > _LONGEST_TEXT:
        raise UsageError(f"cron: the expression is longer than {_LONGEST_TEXT} characters. {_EXAMPLE}")
    fields = list(re.finditer(r"\S+", _expand_macro(text)))
    if len(fields) != len(_FIELDS):
        raise UsageError(
            f"cron {shown(text)} is not a valid cron expression: {_field_count_problem(len(fields))} {_EXAMPLE}"
        )
    for field_index, field in enumerate(fields):
        _check_field(text, field_index, field)
    sim = _checked_cronsim(text, " ".join(field[0] for field in fields))
    hourly = len(sim.hours) == 24
    return Cron(" ".join(sim.parts[1:]), sim, hourly, hourly or fields[0][0].startswith("*"))


def _expand_macro(text: str) -> str:
    """Expand a macro such as `@daily` into five fields. Return any other text unchanged."""
    word = text.strip().lower()
    if not word.startswith("@"):
        return text
    if word not in MACROS:
        advice = " A schedule cannot run at boot time." if word == "@reboot" else ""
        raise UsageError(f"cron {shown(text)}: unknown macro.{advice} Use one of {', '.join(MACROS)}.")
    return MACROS[word]


def _field_count_problem(count: int) -> str:
    wanted = "a schedule has 5: minute, hour, day of the month, month, day of the week."
    advice = ' For seconds, use an interval: every="10s".' if count == 6 else ""
    return f"it has {count} field{'' if count == 1 else 's'}; {wanted}{advice}"


def _check_field(text: str, field_index: int, field: re.Match[str]) -> None:
    """Raise UsageError if a comma-separated part of a cron field is invalid, or has a step larger than the field's
    range.
    """
    start = field.start()
    for term in field[0].split(","):
        what_is_wrong = _term_problem(term, field_index)
        if what_is_wrong:
            field_name = _FIELDS[field_index][0]
            raise UsageError(
                f"cron {shown(text)}: the {field_name} {shown(term)} at character {start + 1} {what_is_wrong} "
                f"{_EXAMPLE}"
            )
        start += len(term) + 1


def _term_problem(term: str, field_index: int) -> str | None:
    _, values, size = _FIELDS[field_index]
    matched = _values_of(term, field_index)
    if matched is None:
        return f"is not valid.{_syntax_hint(term)} Allowed values are {values}."
    span, _, step = term.partition("/")
    if step and int(step) > size:
        advice = (
            f' For times that do not fit into an hour, use an interval: every="{step}m".' if field_index == 0 else ""
        )
        return f"has a step larger than {size}.{advice}"
    if step and "-" in span and len(_values_of(span, field_index) or ()) == 1:
        # Cron implementations disagree about the meaning of a term such as "5-5/2", so it is refused.
        return "has a step on a range of only one value."
    return None


def _cronsim(fields: str, after: datetime) -> CronSim:
    """Return a cronsim iterator over the matching times. Raises ValueError.

    The package cronsim is imported here because most programs never parse a cron expression.
    """
    from cronsim import CronSim, CronSimError

    try:
        return CronSim(fields, after)
    except CronSimError as error:
        raise ValueError(error) from None


def _values_of(term: str, field_index: int) -> Collection[object] | None:
    """Return the values that one comma-separated part of a cron field matches, or None if that part is invalid."""
    fields = ["*"] * len(_FIELDS)
    fields[field_index] = term
    try:
        sim = _cronsim(" ".join(fields), _PROBED_FROM)
    except ValueError:
        return None
    return (sim.minutes, sim.hours, sim.days, sim.months, sim.weekdays)[field_index]


def _syntax_hint(term: str) -> str:
    if "?" in term:
        return " Write * to match any value."
    if re.fullmatch(r"\w+-\w+(/\d+)?", term):
        return " A range must ascend. Split one that wraps around: fri-sat,sun-mon."
    return ""


def _checked_cronsim(text: str, fields: str) -> CronSim:
    """Build the cronsim iterator. Raises UsageError if the expression never matches, as with 30 February."""
    try:
        sim = _cronsim(fields, _PROBED_FROM)
        if next(_cronsim(fields, _PROBED_FROM), None) is not None:
            return sim
    except ValueError:
        pass
    raise UsageError(f"cron {shown(text)}: no date in 50 years matches this expression. {_EXAMPLE}")
