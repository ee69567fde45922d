"""Read a calendar date as people and spreadsheets write it."""

from __future__ import annotations

import re
from datetime import date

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


def parse_date(text: str, *, name: str) -> date | None:
    """Parse a date such as 2030/01/25, 25 Jan 2030 or 25.01.2030. Return None for text of any other form.

    With dots, the day comes before the month. Raises UsageError if the date is ambiguous or does not exist.
    """
    text = " ".join(text.split())
    for form in _CLEAR_FORMS:
        if parts := re.fullmatch(form, text.lower()):
            month = int(parts["month"]) if parts["month"].isdecimal() else _MONTH_NUMBERS.get(parts["month"], 0)
            return _checked_date(int(parts["year"]), month, int(parts["day"]), f"{name}: {text}")
    if parts := re.fullmatch(_EITHER_ORDER, text):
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


def _checked_date(year: int, month: int, day: int, label: str) -> date:
    try:
        return date(year, month, day)
    except ValueError:
        raise UsageError(f"{label} is not a valid date. Write the year, month and day, like 2030-01-25.") from None
