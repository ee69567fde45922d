"""Exact arithmetic and formatting for the costs and usage, such as dollars or tokens, that running jobs report.

Each amount is stored with its job exactly as it was reported. Totals are fixed-point integers in units of 10^-12, which
is precise enough for the price of a single token. In Python a total is one integer. The database splits it over two
columns. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import ROUND_HALF_EVEN, ROUND_HALF_UP, Context, Decimal, InvalidOperation
from typing import Any, NamedTuple

import msgspec

from relet.errors import UsageError
from relet.formats.textsafe import shown
from relet.job.job import Options
from relet.runtime.clock import DAY, HOUR

ONE = 10**12
"""The fixed-point representation of the number 1. Cost totals are integers that count units of 10^-12."""

MAX_AMOUNT = Decimal(10) ** 15
"""The largest amount allowed in one entry.

A larger one must be a mistake, and would ruin every total that includes it.
"""

STEPS = (HOUR, DAY)
"""The periods for which totals are stored: each hour and each day, in UTC."""

TOKENS = "tokens"
UNPRICED = "unpriced tokens"
"""The name of the unit that counts AI model tokens for which no price is known.

These tokens are also included in the total of all tokens.
"""

_EXACT = Context(prec=80)
_LABEL_BYTES = 400
"""The maximum number of bytes in a name by which costs are grouped, such as a model or tenant name.

The database combines several of these names in one index entry, which has a limited size.
"""

CURRENCY_SIGNS = {"USD": "$", "EUR": "€", "GBP": "£"}
_PLACES = 4


class Spent(NamedTuple):
    """The key by which cost totals are grouped: the queue, task, tenant and so on."""

    queue: str
    task: str
    model: str
    tenant: str
    kind: str
    unit: str


def amount_of(kind: str, amount: object) -> str:
    """Return an amount as the decimal text that is stored. Raises UsageError unless it is a number from 0 to 10^15."""
    try:
        number = Decimal(str(amount))
    except InvalidOperation:
        number = Decimal("nan")
    if not number.is_finite():
        raise UsageError(
            f"The amount {shown(amount)} given for {shown(kind)} is not a finite decimal number. Nothing was "
            "recorded. Give a number such as 3 or '0.25'."
        )
    if not 0 <= number <= MAX_AMOUNT:
        raise UsageError(
            f"The amount {shown(amount)} given for {shown(kind)} is negative or too large. Nothing was recorded. Give "
            "a number from 0 to 10^15."
        )
    return format(number, "f") if number.adjusted() > -30 else str(number)


def total_of(amount: str) -> int | None:
    """Convert a cost such as "0.25" to an integer in units of 10^-12, the form in which totals are stored.

    Return None if `amount` is not a number from 0 to `MAX_AMOUNT`.
    """
    try:
        number = Decimal(amount)
    except InvalidOperation:
        return None
    if not number.is_finite() or not 0 <= number <= MAX_AMOUNT:
        return None
    return int(_EXACT.multiply(number, ONE).to_integral_value(ROUND_HALF_EVEN, _EXACT))


def decimal_of(total: int) -> Decimal:
    """Convert a fixed-point total to a Decimal without trailing zeros."""
    whole, part = divmod(total, ONE)
    return Decimal(f"{whole}.{part:012}".rstrip("0").rstrip("."))


def sum_by_unit(entries: Iterable[tuple[str, Decimal]]) -> Sums:
    """Add up pairs of unit and amount exactly, per unit."""
    sums = Sums()
    for unit, amount in entries:
        sums[unit] = _EXACT.add(sums.get(unit, Decimal(0)), amount)
    return sums


def unit_of(kind: str, unit: str) -> str:
    """Return the unit for a job's reported usage. It defaults to the kind of usage, such as "pages"."""
    return unit or kind


def label_of(text: str) -> str:
    """Truncate a name that a run reported, such as a model name, to the size allowed for grouping cost totals."""
    return text.encode()[:_LABEL_BYTES].decode(errors="ignore")


def model_of(details: str | None) -> str:
    """Return the AI model named in the JSON details of a usage entry, or an empty string."""
    if details is None or '"model"' not in details:
        return ""
    try:
        model = msgspec.json.decode(details, type=dict[str, Any]).get("model")
    except msgspec.DecodeError:
        return ""
    return label_of(model) if isinstance(model, str) else ""


def tenant_of(options: Options) -> str:
    """Return the tenant that a job's costs are charged to.

    The tenant comes from the option `fair_by` if the job has it, and otherwise from the job's `tenant` tag.
    """
    return options.fair if options.fair is not None else label_of(options.tags.get("tenant", ""))


def start_of(at: int, step_us: int) -> int:
    """Return the start of the UTC hour or day that contains `at`. `step_us` is the length of that period."""
    return at - at % step_us


def money_text(amount: Decimal, unit: str) -> str:
    """Format an amount with its unit, for example "$0.0125", "12.50 CHF" or "37,500 tokens".

    Money is shown with two to four decimal places. Amounts below 0.1 keep up to four significant digits.
    """
    sign = CURRENCY_SIGNS.get(unit)
    if sign is not None:
        return f"{sign}{_format_money(amount)}"
    if is_money(unit):
        return f"{_format_money(amount)} {unit}"
    whole = amount == amount.to_integral_value(context=_EXACT)
    return f"{amount:,.0f} {unit}" if whole else f"{_format_quantity(amount)} {unit}"


def is_money(unit: str) -> bool:
    """Return whether the unit looks like a currency code, such as USD."""
    return len(unit) == 3 and unit.isascii() and unit.isupper()


def spent_text(sums: Mapping[str, Decimal]) -> str:
    """Format totals with quantities first and money last, for example "2,500 tokens | $0.0125"."""
    parts = [money_text(amount, unit) for unit, amount in sums.items()]
    return " | ".join(sorted(parts, key=_is_money_text))


class Sums(dict[str, Decimal]):
    """Totals by unit, with a human-readable `str()`."""

    def __str__(self) -> str:
        return spent_text(self)


def _is_money_text(text: str) -> bool:
    return not text[0].isdigit() or text[-3:].isupper()


def _format_money(amount: Decimal) -> str:
    """Format an amount of money. Small amounts keep four significant digits, so $0.0000025 is not shown as $0.00."""
    places = _PLACES if amount == 0 or amount.adjusted() >= -1 else _PLACES - 1 - amount.adjusted()
    text = format(_rounded(amount, places), ",f")
    whole, _, part = text.partition(".")
    return f"{whole}.{part.rstrip('0').ljust(2, '0')}"


def _format_quantity(amount: Decimal) -> str:
    places = max(2, 2 - amount.adjusted())
    return format(_rounded(amount, places), ",f").rstrip("0").rstrip(".")


def _rounded(amount: Decimal, places: int) -> Decimal:
    return amount.quantize(Decimal(1).scaleb(-places), ROUND_HALF_UP, _EXACT)
