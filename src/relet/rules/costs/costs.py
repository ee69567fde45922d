"""Exact arithmetic and formatting for the costs and usage, such as dollars or tokens, that running jobs report.

Amounts are stored with their job without rounding. Totals are fixed-point integers in units of 10^-12, which
is precise enough for the price of a single token. In Python a total is one integer. The database splits it over two
columns. This module does no I/O.

Prices of AI models are per million tokens, and are looked up by model name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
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
"""The unit that counts AI model tokens without a known price. They are included in the total of all tokens too."""

_EXACT = Context(prec=80)
_LABEL_BYTES = 400
"""The maximum size of a name by which costs are grouped. Several such names must fit into one index entry."""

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
    return _stored_text(number)


def add_amounts(first: str, second: str) -> str | None:
    """Add two stored amounts exactly. Return None if the sum is too large for one entry."""
    number = _EXACT.add(Decimal(first), Decimal(second))
    return _stored_text(number) if number <= MAX_AMOUNT else None


def increase_of(before: str, after: str) -> str:
    """Return by how much an entry raises the totals when its amount grows. Each amount is rounded, not the difference."""
    return str(decimal_of((total_of(after) or 0) - (total_of(before) or 0)))


def _stored_text(number: Decimal) -> str:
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
    """Return the tenant that a job's costs are charged to, from its option `fair_by` or else from its `tenant` tag."""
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


# ── Prices of models ──


MILLION = 1_000_000
MAX_PRICE = Decimal(1_000_000_000)


class Tokens(msgspec.Struct, frozen=True):
    """The token counts of one model call. `input` includes the tokens read from and written to the cache."""

    input: int
    output: int
    cache_read: int = 0
    cache_write: int = 0


class Priced(msgspec.Struct, frozen=True):
    """The cost of a model call, with the prices used to compute it, which are kept for later reference."""

    amount: Decimal
    unit: str
    prices: Mapping[str, str]
    """The prices per million tokens. The dictionary key "by" says where the prices came from."""


@dataclass(frozen=True, slots=True, init=False)
class Price:
    """The price of an AI model per million input and output tokens, for example `Price("0.25", "1.25")`.

    By default, tokens that are read from or written to the provider's prompt cache have the normal input price. To give
    them prices of their own, pass `cache_read` and `cache_write`.
    """

    input: Decimal
    output: Decimal
    cache_read: Decimal | None
    cache_write: Decimal | None
    unit: str

    def __init__(
        self,
        input: Decimal | int | str,  # noqa: A002  the usual term in model pricing
        output: Decimal | int | str,
        *,
        cache_read: Decimal | int | str | None = None,
        cache_write: Decimal | int | str | None = None,
        unit: str = "USD",
    ) -> None:
        """Validate the prices. Raises UsageError for an invalid price, including a float, which is not exact."""
        object.__setattr__(self, "input", _checked_price(input, "input"))
        object.__setattr__(self, "output", _checked_price(output, "output"))
        object.__setattr__(self, "cache_read", None if cache_read is None else _checked_price(cache_read, "cache_read"))
        object.__setattr__(
            self, "cache_write", None if cache_write is None else _checked_price(cache_write, "cache_write")
        )
        object.__setattr__(self, "unit", _checked_currency(unit))

    def of(self, tokens: Tokens) -> Priced:
        """Return the exact cost of the given token counts."""
        plain = tokens.input - tokens.cache_read - tokens.cache_write
        parts = (
            (plain, self.input),
            (tokens.cache_read, self.input if self.cache_read is None else self.cache_read),
            (tokens.cache_write, self.input if self.cache_write is None else self.cache_write),
            (tokens.output, self.output),
        )
        total = Decimal(0)
        for count, price in parts:
            total = _EXACT.add(total, _EXACT.multiply(Decimal(count), price))
        return Priced(_EXACT.divide(total, Decimal(MILLION)), self.unit, self._as_dict())

    def _as_dict(self) -> dict[str, str]:
        prices = {"input": self.input, "output": self.output}
        prices |= {} if self.cache_read is None else {"cache_read": self.cache_read}
        prices |= {} if self.cache_write is None else {"cache_write": self.cache_write}
        return {**{name: format(price, "f") for name, price in prices.items()}, "by": "own table"}

    def __str__(self) -> str:
        unit = "" if self.unit == "USD" else f" {self.unit}"
        cached = [] if self.cache_read is None and self.cache_write is None else [self.cache_read, self.cache_write]
        return "/".join("" if each is None else format(each, "f") for each in (self.input, self.output, *cached)) + unit


def parse_price(text: str) -> Price:
    """Parse a price from the settings: "0.25/1.25", "0.25/1.25/0.03/0.30" or "0.25/1.25 EUR". Raises UsageError."""
    numbers, _, unit = text.strip().partition(" ")
    parts = numbers.split("/")
    if len(parts) not in (2, 4):
        raise UsageError(
            f"The price {shown(text)} is not valid. Write the input and output price per million tokens, such as 0.25/1.25."
        )
    read, write = parts[2:] or ("", "")
    return Price(parts[0], parts[1], cache_read=read or None, cache_write=write or None, unit=unit.strip() or "USD")


def find_price(table: Mapping[str, Price], model: str) -> Price | None:
    """Look up a model's price by its exact name, or else by the longest matching prefix, such as "claude-3-haiku*"."""
    if model in table:
        return table[model]
    prefixes = [name for name in table if name.endswith("*") and model.startswith(name[:-1])]
    return table[max(prefixes, key=len)] if prefixes else None


def tokens_of(input_tokens: object, output_tokens: object, cache_read: object, cache_write: object) -> Tokens:
    """Validate token counts and return them as `Tokens`. Raises UsageError."""
    counts: list[int] = []
    for count in (input_tokens, output_tokens, cache_read, cache_write):
        if not isinstance(count, int) or isinstance(count, bool) or not 0 <= count <= 10**12:
            raise UsageError(f"{shown(count)} is not a number of tokens from 0 to 10^12. Nothing was recorded.")
        counts.append(count)
    tokens = Tokens(*counts)
    if tokens.cache_read + tokens.cache_write > tokens.input:
        raise UsageError(
            f"{tokens.cache_read} tokens read from the cache and {tokens.cache_write} written to it exceed the total "
            f"input ({tokens.input}). input_tokens must include them. Nothing was recorded."
        )
    return tokens


def _checked_price(price: object, name: str) -> Decimal:
    if isinstance(price, float) or not isinstance(price, Decimal | int | str):
        raise UsageError(f"price {name}={shown(price)}: a price cannot be a float. Write it as text, such as '0.25'.")
    try:
        number = Decimal(price)
    except InvalidOperation:
        number = Decimal("nan")
    if not number.is_finite() or not 0 <= number <= MAX_PRICE or abs(number.adjusted()) > _EXACT.prec:
        raise UsageError(
            f"price {name}={shown(price)} is not a valid price per million tokens. Write a decimal number such as "
            "'0.25'."
        )
    return number


def _checked_currency(unit: str) -> str:
    if not (unit.isascii() and unit.isalpha() and unit.isupper() and len(unit) <= 10):
        raise UsageError(f"The price unit {shown(unit)} is not valid. Write a currency, such as USD.")
    return unit
