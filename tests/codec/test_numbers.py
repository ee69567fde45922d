"""Test that numbers in JSON reach a task without being rounded, or are refused."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from relet.codec import parse_argument_text
from relet.codec.by_name import encode_by_name
from relet.codec.payload import parse_json
from relet.codec.task_codec import Codec
from relet.errors import PayloadError

LONG = "12345678901234567.89"
ODD = 2**53 + 1


@dataclass
class Line:
    amount: Decimal = Decimal(0)
    weight: float = 0


class Invoice(BaseModel):
    amount: Decimal | None = None
    weight: float = 0
    lines: list[Line] = []
    either: Decimal | str = ""


def codec_of(hint: Any) -> Codec:
    def task(x: Any = None, n: int = 0) -> None: ...

    task.__annotations__ |= {"x": hint, "return": hint}
    return Codec.for_function(task, task="task")


def received(hint: Any, value: str, *, has_code: bool, n: str = "0") -> Any:
    codec = codec_of(hint)
    arguments = parse_json(f'{{"x": {value}, "n": {n}}}', "the body")
    stored = codec.encode_named(arguments) if has_code else encode_by_name(arguments, task="task")
    return codec.arguments(stored)["x"]


with_and_without_code = pytest.mark.parametrize("has_code", [True, False])


@with_and_without_code
@pytest.mark.parametrize("n", ["3", "3.0", "3.00"])
@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (Decimal, LONG, Decimal(LONG)),
        (Decimal | None, "19.90", Decimal("19.90")),
        (dict[str, list[Decimal]], f'{{"a": [{LONG}]}}', {"a": [Decimal(LONG)]}),
        (Line, f'{{"amount": {LONG}, "weight": {LONG}}}', Line(Decimal(LONG), float(LONG))),
        (Invoice, f'{{"amount": {LONG}, "weight": {LONG}}}', Invoice(amount=Decimal(LONG), weight=float(LONG))),
        (Invoice, f'{{"lines": [{{"amount": {LONG}}}]}}', Invoice(lines=[Line(Decimal(LONG), 0)])),
        (Invoice, '{"either": 1.50}', Invoice(either=Decimal("1.5"))),
        (float, "0.123456789012345678901234567890", 0.12345678901234568),
        (Any, f"[{LONG}, 1E2]", [float(LONG), 100.0]),
        (float, str(2**60), 2.0**60),
        (float, "1152921504606847000", 2.0**60),
        (float | int, str(ODD), ODD),
        (tuple[int, float], f"[{ODD}, 1]", (ODD, 1.0)),
    ],
)
def test_number_arrives_as_its_hint_asks(hint: Any, value: str, expected: Any, n: str, has_code: bool):
    arrived = received(hint, value, has_code=has_code, n=n)
    assert arrived == expected
    assert isinstance(expected, Invoice) or repr(arrived) == repr(expected)


@pytest.mark.slow
@given(st.from_regex(r"-?(0|[1-9][0-9]{0,30})\.[0-9]{1,30}([eE][-+]?[0-9]{1,2})?", fullmatch=True), st.booleans())
def test_any_number_arrives_exactly_as_a_decimal_and_nearest_as_a_float(number: str, has_code: bool):
    line = received(Line, f'{{"amount": {number}, "weight": {number}}}', has_code=has_code)
    assert (line.amount.as_tuple(), line.weight) == (Decimal(number).as_tuple(), float(number))
    assert received(Invoice, f'{{"amount": {number}}}', has_code=has_code).amount == Decimal(number)


@with_and_without_code
@pytest.mark.parametrize(
    ("hint", "value", "path"),
    [
        (float, f"{ODD}", "x"),
        (float | None, f"-{ODD}", "x"),
        (list[Line], f'[{{}}, {{"weight": {ODD}}}]', "x[1].weight"),
        (Invoice, f'{{"weight":{ODD}}}', "x.weight"),
    ],
)
def test_integer_that_a_float_would_round_is_refused(hint: Any, value: str, path: str, has_code: bool):
    with pytest.raises(PayloadError, match="would be rounded to a float") as refusal:
        received(hint, value, has_code=has_code)
    assert refusal.value.path == path


def test_fraction_that_a_float_would_lose_is_refused_for_an_integer():
    with pytest.raises(PayloadError, match="expected int"):
        received(int, "3.00000000000000000001", has_code=True)


@pytest.mark.parametrize("number", ["1e999", "1e-99999", "0." + "1" * 20_000], ids=["large", "small", "long"])
def test_number_beyond_the_range_of_a_database_is_refused(number: str):
    with pytest.raises(PayloadError):
        received(Decimal, number, has_code=False)


def test_typed_argument_keeps_its_digits():
    codec = codec_of(Decimal)
    assert codec.encode_named({"x": parse_argument_text(LONG, "x", codec.signature)}) == f'{{"x":"{LONG}"}}'


def test_rounded_result_is_refused_when_new_but_stays_readable_when_stored():
    with pytest.raises(PayloadError, match="would be rounded"):
        codec_of(float).check_result(str(ODD))
    assert codec_of(float).decode_result(str(ODD)) == 2.0**53


def test_model_in_a_result_keeps_the_digits_of_its_decimal():
    assert codec_of(Invoice).decode_result(f'{{"amount":{LONG}}}').amount == Decimal(LONG)
