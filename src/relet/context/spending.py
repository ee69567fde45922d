"""Record what a running task reports as consumed: quantities, money, and language model tokens with their cost."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from decimal import Decimal

from relet.context.run_info import RunInfo
from relet.errors import UsageError
from relet.formats.textsafe import storable_fields, storable_text
from relet.rules.costs.costs import TOKENS, UNPRICED, amount_of, model_of
from relet.rules.costs.prices import Tokens
from relet.store.port.values import JobUpdate, JobUsage

FIELDS_CHARS = 8_000
MODEL_CHARS = 200


class Spending:
    """Records the usage and costs that one run of a job reports.

    Each entry gets a sequence number, so that it is stored only once even if it is sent twice.
    """

    def __init__(self, info: RunInfo, note: Callable[[JobUpdate], None]) -> None:
        self._info = info
        self._note = note

    def usage(self, amounts: Mapping[str, Decimal | float | str]) -> None:
        """Record consumed quantities by name, such as `pages=4`. If one amount is invalid, none is recorded."""
        checked = [(kind, amount_of(kind, amount)) for kind, amount in amounts.items()]
        for kind, amount in checked:
            self._record(kind, amount, "", {})

    def cost(self, amount: Decimal | int | str, unit: str, kind: str, details: Mapping[str, object]) -> None:
        """Record money that the run spent. Raises UsageError if the amount is a float, which is not exact."""
        if isinstance(amount, float):
            raise UsageError(
                f"cost({amount}): money must not be a float, because floats are not exact. Write Decimal('{amount}') "
                f"or '{amount}'."
            )
        if isinstance(details.get("model"), str):
            details = {**details, "model": storable_text(details["model"], MODEL_CHARS)}
        self._record(kind or "cost", amount_of(kind or "cost", amount), unit, details)

    def model(
        self, model: str, provider: str, tokens: Tokens, now: int, details: Mapping[str, object]
    ) -> Decimal | None:
        """Record a call of a language model. Return its cost, or None if no price is known."""
        model = storable_text(model, MODEL_CHARS)
        model_details: dict[str, object] = {"model": model}
        if provider:
            model_details["provider"] = storable_text(provider, MODEL_CHARS)
        priced = self._info.prices.price(model, provider, tokens, now)
        for kind, count in (("input_tokens", tokens.input), ("output_tokens", tokens.output)):
            if count:
                self._record(kind, str(count), TOKENS, model_details)
        if priced is None:
            self._record("unpriced", str(tokens.input + tokens.output), UNPRICED, model_details, details)
            return None
        cost_details = {**model_details, **_counts(tokens), "price": priced.prices}
        self._record("cost", amount_of("cost", priced.amount), priced.unit, cost_details, details)
        return priced.amount

    def _record(
        self,
        kind: str,
        amount: str,
        unit: str,
        details: Mapping[str, object],
        extra: Mapping[str, object] | None = None,
    ) -> None:
        """Buffer one amount of usage or cost, to be written to the database later.

        The mappings `details` and `extra` are stored with it as one JSON object. If that object is too large, `extra`
        is left out.
        """
        info = self._info
        fields = storable_fields({**(extra or {}), **details}, FIELDS_CHARS)
        # Long JSON is truncated, which can cut off the AI model's name. In that case, try again without `extra`.
        if extra and not model_of(fields):
            fields = storable_fields(details, FIELDS_CHARS)
        self._note(
            JobUsage(
                info.job_id,
                info.epoch,
                next(info.entries),
                storable_text(kind, 200),
                amount,
                storable_text(unit, 20),
                fields,
            )
        )


def _counts(tokens: Tokens) -> dict[str, int]:
    counts = {"input_tokens": tokens.input, "output_tokens": tokens.output}
    cached = {"cache_read_tokens": tokens.cache_read, "cache_write_tokens": tokens.cache_write}
    return counts | {name: count for name, count in cached.items() if count}
