"""`app.prices`: the token prices of language models.

A price comes from the app's own table, or else from the optional package genai-prices.

    app.prices["claude-3-haiku*"] = Price("0.25", "1.25")        # per million tokens, in USD
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, MutableMapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any

from relet.errors import UsageError
from relet.formats.moment import from_at
from relet.formats.textsafe import shown
from relet.integrations import Integration
from relet.rules.costs.costs import Price, Priced, Tokens, find_price


class Prices(MutableMapping[str, Price]):
    """The app's own table of model prices. Prices set in code take precedence over those in the settings.

    A name that ends in `*` matches every model whose name starts with the text before it.
    """

    def __init__(self) -> None:
        self._from_code: dict[str, Price] = {}
        self.of_settings: Callable[[], Mapping[str, Price]] = dict
        """A function that returns the model prices defined in the settings. It is called on each price lookup."""

    def price(self, model: str, provider: str, tokens: Tokens, now: int) -> Priced | None:
        """Return the cost of these tokens for a model, or None if no price is known for it."""
        own_price = find_price(self._from_code, model) or find_price(self.of_settings(), model)
        return own_price.of(tokens) if own_price is not None else list_price(model, provider, tokens, now)

    def __getitem__(self, model: str) -> Price:
        return self._from_code[model] if model in self._from_code else self.of_settings()[model]

    def __setitem__(self, model: str, price: Price) -> None:
        if not isinstance(price, Price):  # pyright: ignore[reportUnnecessaryIsInstance]  callers without a type checker
            raise UsageError(f"app.prices[{shown(model)}]: {shown(price)} is not a Price. Assign a relet.Price object.")
        self._from_code[model] = price

    def __delitem__(self, model: str) -> None:
        del self._from_code[model]

    def __iter__(self) -> Iterator[str]:
        return iter({**self.of_settings(), **self._from_code})

    def __len__(self) -> int:
        return len({**self.of_settings(), **self._from_code})


_LIST_PRICES = Integration(
    "look up the list prices of models",
    requires="a version of genai-prices that works with the installed pydantic",
    uses=("genai_prices:calc_price",),
)


@cache
def _library() -> ModuleType | None:
    """Import genai-prices at first use, because it is slow to load. Return None if it is missing or unusable."""
    return import_module("genai_prices") if find_spec("genai_prices") and _LIST_PRICES.fits() else None


def list_price(model: str, provider: str, tokens: Tokens, now: int) -> Priced | None:
    """Return the cost according to genai-prices, or None if that is not installed or does not know the model."""
    library = _library()
    if library is None:
        return None
    try:
        usage = library.Usage(
            input_tokens=tokens.input,
            output_tokens=tokens.output,
            cache_read_tokens=tokens.cache_read or None,
            cache_write_tokens=tokens.cache_write or None,
        )
        calculation = library.calc_price(
            usage, model_ref=model, provider_id=provider or None, genai_request_timestamp=from_at(now)
        )
    except Exception:  # noqa: BLE001  a failed price lookup must not fail the job
        return None
    return Priced(calculation.total_price, "USD", _price_details(library, calculation))


def _format_rate(price: Any) -> str:
    """Format a model's price per million tokens, including any price tiers.

    For example, "1.25, above 200000 2.5" means a price of 1.25 up to 200,000 tokens, and of 2.5 above that.
    """
    tiers = "".join(f", above {tier.start} {tier.price}" for tier in getattr(price, "tiers", ()))
    return f"{getattr(price, 'base', price)}{tiers}"


def _price_details(library: ModuleType, calculation: Any) -> dict[str, str]:
    rates = {
        name: _format_rate(getattr(calculation.model_price, f"{name}_mtok"))
        for name in ("input", "output", "cache_read", "cache_write")
        if getattr(calculation.model_price, f"{name}_mtok", None) is not None
    }
    return {
        **rates,
        "listed_as": f"{calculation.provider.id}/{calculation.model.id}",
        "by": f"genai-prices {library.__version__}",
    }
