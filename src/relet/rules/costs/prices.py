"""Prices of AI models per million tokens, looked up by model name. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Context, Decimal, InvalidOperation

import msgspec

from relet.errors import UsageError
from relet.formats.textsafe import shown

MILLION = 1_000_000
MAX_PRICE = Decimal(1_000_000_000)
_EXACT = Context(prec=80)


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
