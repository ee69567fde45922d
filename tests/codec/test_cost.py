"""Typed values are cheap. These tests count validations and function calls, which do not depend on the machine."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from types import FrameType
from typing import Any
from uuid import UUID

import pydantic
import pytest

import relet.codec
from relet import App
from tests.codec.test_exact_values import MORNING, taking

validated: list[Order] = []


class Status(Enum):
    OPEN = "open"


class Line(pydantic.BaseModel):
    id: UUID
    price: Decimal
    weight: float = 2.0
    status: Status = Status.OPEN
    note: str | None = None


@dataclass
class PlainLine:
    id: UUID
    price: Decimal
    weight: float = 2.0
    status: Status = Status.OPEN
    note: str | None = None


class Order(pydantic.BaseModel):
    due: datetime
    lines: list[Line]

    def model_post_init(self, _context: Any, /) -> None:
        validated.append(self)


@dataclass
class PlainOrder:
    due: datetime
    lines: list[PlainLine]


def order_of(count: int, order: Any = Order, line: Any = Line) -> Any:
    return order(due=MORNING, lines=[line(id=UUID(int=n), price=Decimal("1.10")) for n in range(count)])


@pytest.mark.slow
def test_model_is_validated_once_by_the_enqueue_and_once_by_the_worker(tmp_path: Path) -> None:
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:

        @app.task(name="ship")
        def ship(order: Order) -> list[str]:
            return sorted(order.lines[0].model_fields_set)

        order = order_of(2)
        validated.clear()
        job = ship.enqueue(order)
        assert len(validated) == 1
        with app.worker():
            assert job.result("60s") == ["id", "price"]
        assert len(validated) == 2


def test_result_is_validated_once_by_its_writer_and_once_by_its_reader() -> None:
    codec = taking(Order)
    order = order_of(2)
    validated.clear()
    text = codec.encode_result(order)
    assert len(validated) == 1
    assert codec.decode_result(text) == order
    assert len(validated) == 2


def codec_calls(action: Callable[[], object]) -> int:
    """Count the calls of the codec's own functions, once its caches are filled."""
    package = str(Path(relet.codec.__file__).parent)
    calls = 0

    def count(frame: FrameType, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call" and frame.f_code.co_filename.startswith(package)

    action()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(None)
    return calls


@pytest.mark.parametrize(
    ("order", "line", "to_encode", "to_decode"), [(Order, Line, 10, 3), (PlainOrder, PlainLine, 16, 1)]
)
def test_each_line_of_an_order_takes_few_calls(order: Any, line: Any, to_encode: int, to_decode: int) -> None:
    count = 100
    codec = taking(order)
    value = order_of(count, order, line)
    arguments = codec.encode_args((value,), {})
    result = codec.encode_result(value)
    assert codec_calls(lambda: codec.encode_args((value,), {})) < to_encode * count
    assert codec_calls(lambda: codec.encode_result(value)) < to_encode * count
    assert codec_calls(lambda: codec.decode_args(arguments)) < to_decode * count
    assert codec_calls(lambda: codec.decode_result(result)) < to_decode * count


@pytest.mark.parametrize("hint", [Any, dict[str, Any], dict[str, dict[str, int]]])
def test_plain_arguments_take_as_few_calls_however_large_they_are(hint: Any) -> None:
    codec = taking(hint)

    def calls(count: int) -> int:
        value = {"cents": {f"line {n}": n for n in range(count)}}
        return codec_calls(lambda: codec.encode_args((value,), {}))

    assert calls(100) == calls(1)
