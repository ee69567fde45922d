"""Read a calendar date, or a date with a time, as people, databases and spreadsheets write it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import date, datetime

from relet.errors import UsageError

# `calendar` and `strptime` would follow the host's locale.
_MONTHS = (
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
)
_MONTH_NUMBERS = {name[:length]: number for number, name in enumerate(_MONTHS, 1) for length in (3, 4, None)}
_CLEAR_FORMS = (
    r"(?P<year>\d{4})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)",
    r"(?P<day>\d\d?)\. ?(?P<month>\d\d?)\. ?(?P<year>\d{4})",
    r"(?P<day>\d\d?)\.?[-/ ](?P<month>[a-z]+)[.,]?[-/ ](?P<year>\d{4})",
    r"(?P<month>[a-z]+)\.? (?P<day>\d\d?),? (?P<year>\d{4})",
)
_EITHER_ORDER = r"(\d\d?)[-/](\d\d?)[-/](\d{4})"
_SHORT_YEAR = r"\d\d?[-/. ](\d\d?|[a-z]+)[-/. ]\d\d"
_MIDNIGHT = re.compile(r"[ T](00?:00(:00(\.0+)?)?|12:00(:00)? AM)$")


def parse_date(text: str, *, name: str, is_day_first: bool | None = None) -> date | None:
    """Parse a date such as 2030/01/25, 25 Jan 2030 or 25.01.2030. Return None for text of any other form.

    With dots, the day comes before the month. With slashes or dashes, `is_day_first` decides where both orders are
    possible. Midnight may follow the date. Raises UsageError if the date is ambiguous or does not exist.
    """
    text = _without_midnight(text)
    for form in _CLEAR_FORMS:
        if parts := re.fullmatch(form, text.lower()):
            month = int(parts["month"]) if parts["month"].isdecimal() else _MONTH_NUMBERS.get(parts["month"], 0)
            return _checked_date(int(parts["year"]), month, int(parts["day"]), f"{name}: {text}")
    if parts := re.fullmatch(_EITHER_ORDER, text):
        if is_day_first is not None:
            day, month = (parts[1], parts[2]) if is_day_first else (parts[2], parts[1])
            return _checked_date(int(parts[3]), int(month), int(day), f"{name}: {text}")
        month, day = sorted((int(parts[1]), int(parts[2])))
        found = _checked_date(int(parts[3]), month, day, f"{name}: {text}")
        if month < day <= len(_MONTHS):
            raise UsageError(
                f"{name}: {text} is ambiguous, because either the day or the month may come first. Write {found} or "
                f"{found.replace(month=day, day=month)}."
            )
        return found
    if re.fullmatch(_SHORT_YEAR, text.lower()):
        raise UsageError(f"{name}: {text} is ambiguous, because its year has two digits. Write it like 2030-01-25.")
    return None


def find_day_order(texts: Iterable[str]) -> bool | None:
    """Return whether the day comes first in a column of dates. Return None if none shows it, or if they disagree."""
    dates = filter(None, (re.fullmatch(_EITHER_ORDER, _without_midnight(text)) for text in texts))
    orders = {int(parts[1]) > len(_MONTHS) for parts in dates if max(int(parts[1]), int(parts[2])) > len(_MONTHS)}
    return orders.pop() if len(orders) == 1 else None


def parse_datetime(text: str, *, name: str) -> datetime | None:
    """Parse a time in ISO 8601, or as psql or pandas writes it. Return None for text of any other form.

    Raises UsageError if it has no time zone.
    """
    try:
        moment = datetime.fromisoformat(re.sub(r" ?(UTC|z)$", "Z", text))
    except ValueError:
        return None
    if moment.tzinfo is None:
        written = moment.isoformat()
        raise UsageError(f"{name}: {text} has no time zone. Write {written}Z for UTC, or add an offset such as +01:00.")
    return moment


def _without_midnight(text: str) -> str:
    return _MIDNIGHT.sub("", " ".join(text.split()))


def _checked_date(year: int, month: int, day: int, label: str) -> date:
    try:
        return date(year, month, day)
    except ValueError:
        raise UsageError(f"{label} is not a valid date. Write the year, month and day, like 2030-01-25.") from None
