"""A task receives exactly the value that was sent, or the call is refused.

Covers classes that customize their own fields.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple, TypedDict, cast
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from relet.codec.by_name import encode_by_name
from relet.codec.roundtrip import are_same_builtins, find_difference
from relet.codec.task_codec import Codec
from relet.codec.type_hints import CheckLevel
from relet.errors import PayloadError


class Login(pydantic.BaseModel):
    user: str
    password: pydantic.SecretStr


class Draft(pydantic.BaseModel):
    title: str
    note: str = pydantic.Field("", exclude=True)


class Doubling(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def _double(cls, cents: int) -> int:
        return 2 * cents


class EqualToAll(Doubling):  # noqa: PLW1641  it is compared, and nothing else
    def __eq__(self, other: object) -> bool:
        return True


@dataclass
class Taxed:
    cents: int

    def __post_init__(self) -> None:
        self.cents = self.cents * 119 // 100


class TaxedStruct(msgspec.Struct):
    cents: int

    def __post_init__(self) -> None:
        self.cents += 1


@attrs.define
class Hidden:
    name: str
    _pin: int = 0


@dataclass
class Area:
    side: int
    size: int = field(init=False)

    def __post_init__(self) -> None:
        self.size = self.side**2


@dataclass
class Pet:
    name: str


@dataclass
class Cat(Pet):
    lives: int = 9


class Owner(pydantic.BaseModel):
    pet: Pet


class Crossing(NamedTuple):
    name: str
    lanes: int = 2


class Point(NamedTuple):
    lat: float
    lon: float


class Position(NamedTuple):
    lon: float
    lat: float


class Movie(TypedDict):
    title: str


def resized(area: Area) -> Area:
    area.size = 1
    return area


def taking(hint: Any) -> Codec:
    def task(value: Any) -> Any: ...

    task.__annotations__ = {"value": hint, "return": hint}
    return Codec.for_function(task, task="shop.task")


LOST = [
    (Login, Login(user="ann", password=pydantic.SecretStr("open sesame")), "password", "pass a name with which"),
    (dict[str, list[Login]], {"a": [Login(user="b", password=pydantic.SecretStr("c"))]}, "a[0].password", "asterisks"),
    (Draft, Draft(title="a", note="b"), "note", "Draft leaves it out of its JSON"),
    (Doubling, Doubling(cents=1), "cents", "let Doubling read back what it writes"),
    (EqualToAll, EqualToAll(cents=1), "cents", "a different value would arrive"),
    (Taxed, Taxed(1000), "cents", "Taxed leaves it out of its JSON, or changes it when it is decoded"),
    (list[Taxed], [Taxed(0), Taxed(1000)], "[1].cents", "a different value would arrive"),
    (TaxedStruct, TaxedStruct(1), "cents", "a different value would arrive"),
    (Hidden, cast("Any", Hidden)("a", pin=7), "_pin", "a different value would arrive"),
    (Area, resized(Area(3)), "size", "a different value would arrive"),
    (Pet, Cat("Tom", 7), "", "Cat"),
    (dict[str, Pet], {"x": Cat("Tom")}, "x", "Cat"),
    (Owner, Owner(pet=Cat("Tom", 7)), "pet", "Cat"),
    (Point, Position(lon=10.7, lat=59.9), "", "with its values under other names"),
    (list[time], [time(9, tzinfo=ZoneInfo("Europe/Oslo"))], "[0]", "without its zone"),
    (Movie, {"title": "Stalker", "year": 1979}, "", "its key 'year' would be changed or lost"),
]


def named(each: object) -> str:
    """Return a test id without memory addresses, because all test processes must agree on the ids."""
    return re.sub(r" at 0x\w+", "", str(each))[:40]


@pytest.mark.parametrize(("hint", "value", "place", "reason"), LOST, ids=named)
def test_value_that_serialization_would_change_is_refused_with_an_error_that_names_the_field(
    hint: Any, value: Any, place: str, reason: str
) -> None:
    with pytest.raises(PayloadError) as refusal:
        taking(hint).encode_args((value,), {})
    inside = place if place.startswith("[") or not place else f".{place}"
    assert refusal.value.path == f"value{inside}"
    assert reason in str(refusal.value)
    with pytest.raises(PayloadError) as late:
        taking(hint).encode_result(value)
    assert late.value.path == place
    assert late.value.stored is not None


@pytest.mark.parametrize("given", [{"user": "ann", "password": "open sesame"}])
def test_json_argument_is_refused_if_the_task_would_receive_a_different_value(given: dict[str, Any]) -> None:
    with pytest.raises(PayloadError, match="SecretStr hides its value") as refusal:
        taking(Login).encode_named({"value": given})
    assert "sesame" not in str(refusal.value)
    with pytest.raises(PayloadError, match="a different value would arrive"):
        taking(Taxed).encode_named({"value": {"cents": 1000}})


def test_enqueue_by_task_name_refuses_a_pydantic_secret() -> None:
    login = Login(user="ann", password=pydantic.SecretStr("open sesame"))
    for encode in (taking(Login).encode_named, lambda given: encode_by_name(given, task="shop.task")):
        for given in ({"value": login}, {"value": [{"deep": login}]}):
            with pytest.raises(PayloadError, match=r"password: a SecretStr hides its value"):
                encode(given)
    assert encode_by_name({"value": Cat("Tom"), "n": 1}, task="t") == '{"value":{"name":"Tom","lives":9},"n":1}'


class Strict(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="forbid")
    side: int

    @pydantic.computed_field
    @property
    def size(self) -> int:
        return self.side**2


class Open(Strict):
    model_config = pydantic.ConfigDict(extra="allow")


class ByName(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(populate_by_name=True)
    size: int = pydantic.Field(validation_alias="in", serialization_alias="out")


class Embedded(pydantic.BaseModel):
    data: pydantic.Json[list[int]]


class Private(pydantic.BaseModel):
    name: str
    _lock: object = pydantic.PrivateAttr(default_factory=object)


class Opaque:
    """A class without `__eq__`, so that two identical instances are not equal."""

    def __init__(self, text: str) -> None:
        self.text = text


class Holder(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(arbitrary_types_allowed=True)
    inner: Opaque

    @pydantic.field_validator("inner", mode="before")
    @classmethod
    def _read(cls, given: object) -> object:
        return Opaque(given) if isinstance(given, str) else given

    @pydantic.field_serializer("inner")
    def _write(self, inner: Opaque) -> str:
        return inner.text


@dataclass(eq=False)
class Nameless:
    parts: list[int]


@dataclass
class Trimmed:
    text: str
    seen: list[int] = field(default_factory=list[int], compare=False, init=False)

    def __post_init__(self) -> None:
        self.text = self.text.strip()


class Mood(Enum):
    GOOD = "good"


class Times(pydantic.BaseModel):
    at: datetime
    members: set[int]


OSLO = ZoneInfo("Europe/Oslo")

KEPT: list[tuple[Any, Any, Callable[[Any], object]]] = [
    (Draft, Draft.model_validate({"title": "a"}), lambda draft: draft.title),
    (Strict, Strict(side=3), lambda strict: strict.size),
    (Open, Open.model_validate({"side": 3, "color": "red"}), lambda it: (it.size, it.model_extra)),
    (ByName, ByName(size=7), lambda it: it.size),
    (Embedded, Embedded.model_validate({"data": "[1,2]"}), lambda it: it.data),
    (Private, Private(name="a"), lambda it: it.name),
    (Holder, Holder(inner=Opaque("a")), lambda it: it.inner.text),
    (Nameless, Nameless([1]), lambda it: it.parts),
    (list[Nameless], [Nameless([1])], lambda them: [it.parts for it in them]),
    (Trimmed, Trimmed(" a "), lambda it: it.text),
    (Area, Area(3), lambda area: (area.side, area.size)),
    (Hidden, Hidden("a"), lambda it: it.name),
    (Times, Times(at=datetime(2030, 1, 1), members={2, 1}), lambda it: (it.at, it.members)),  # noqa: DTZ001
    (datetime, datetime(2030, 7, 1, tzinfo=OSLO), lambda at: at.astimezone(UTC)),
    (datetime, datetime(2030, 10, 27, 2, 30, tzinfo=OSLO, fold=1), lambda at: at.astimezone(UTC)),
    (time, time(9, tzinfo=UTC), str),
    (Point, Point(59.9, 10.7), str),
    (Decimal, Decimal("NaN"), str),
    (list[Decimal], [Decimal("sNaN"), Decimal("1.0")], str),
    (dict[Mood, Any], {Mood.GOOD: [1, None]}, str),
]


@pytest.mark.parametrize(("hint", "value", "seen"), KEPT, ids=named)
def test_value_that_round_trips_is_never_refused(hint: Any, value: Any, seen: Callable[[Any], object]) -> None:
    codec = taking(hint)
    (received,), _ = codec.decode_args(codec.encode_args((value,), {}))
    assert type(received) is type(value)
    assert seen(received) == seen(value)
    assert seen(codec.decode_result(codec.encode_result(value))) == seen(value)


@pytest.mark.parametrize(
    ("hint", "value", "back"),
    [
        (str, Mood.GOOD, "good"),
        (list[str], [Decimal("1.5")], ["1.5"]),
        (list[int], (1, 2), [1, 2]),
        (list[int], {1}, [1]),
        (dict[str, int], {1: 2}, {"1": 2}),
        (dict[str, Any], {"at": datetime(2030, 1, 1, tzinfo=UTC)}, {"at": "2030-01-01T00:00:00Z"}),
        (dict[str, Any], Cat("Tom"), {"name": "Tom", "lives": 9}),
        (dict[str, Any], {"raw": b"abc"}, {"raw": "YWJj"}),
        (list[bytes], (b"abc",), [b"abc"]),
        (dict[str, Any], {"page": msgspec.Raw(b"[1]")}, {"page": [1]}),
        (Pet, {"name": "Tom"}, Pet("Tom")),
        (Crossing, ("A1",), Crossing("A1", 2)),
        (Any, Cat("Tom"), {"name": "Tom", "lives": 9}),
    ],
)
def test_result_may_be_converted_to_the_declared_return_type_if_no_data_is_lost(
    hint: Any, value: Any, back: Any
) -> None:
    codec = taking(hint)
    assert codec.decode_result(codec.encode_result(value)) == back


@pytest.mark.parametrize(
    ("hint", "value", "place"),
    [
        (str, b"output", ""),
        (str | None, bytearray(b"output"), ""),
        (list[str], ["one", b"two"], "[1]"),
        (dict[str, str], {b"key": "value"}, ""),
        (Pet, Pet(b"Tom"), "name"),  # type: ignore[arg-type]  # the mistake
    ],
)
def test_bytes_are_refused_where_type_hint_is_str(hint: Any, value: Any, place: str) -> None:
    with pytest.raises(PayloadError, match="bytes would come back as Base64 text") as refusal:
        taking(hint).encode_result(value)
    assert (refusal.value.path, refusal.value.stored is None) == (place, False)


def test_result_is_refused_if_conversion_would_drop_a_field() -> None:
    with pytest.raises(PayloadError, match="a dict would come back as a Pet, without 'lives'"):
        taking(Pet).encode_result({"name": "Tom", "lives": 7})


def beside(count: int, loose: Any) -> None: ...


def test_untyped_argument_of_a_partly_annotated_task_is_still_validated() -> None:
    codec = Codec.for_function(beside)
    with pytest.raises(PayloadError, match="a set needs a type hint"):
        codec.encode_args((1, {1, 2}), {})
    assert codec.encode_args((1, {"1": 2}), {}) == '{"count":1,"loose":{"1":2}}'


@dataclass
class Reversing:
    items: list[int]

    def __post_init__(self) -> None:
        self.items = self.items[::-1]


@dataclass
class Appending:
    items: list[int]

    def __post_init__(self) -> None:
        self.items = [*self.items, 0]


@dataclass
class Halving:
    price: Decimal

    def __post_init__(self) -> None:
        self.price /= 2


@pytest.mark.parametrize(
    ("value", "path"),
    [(Reversing([1, 2]), "value.items[0]"), (Appending([1]), "value.items"), (Halving(Decimal(8)), "value.price")],
)
def test_argument_is_refused_if_a_json_round_trip_would_change_a_field(value: Any, path: str) -> None:
    with pytest.raises(PayloadError) as refusal:
        taking(type(value)).encode_args((value,), {})
    assert refusal.value.path == path


def test_dataclass_is_refused_for_a_parameter_that_takes_a_dict() -> None:
    with pytest.raises(PayloadError, match="would arrive as a dict"):
        taking(dict[str, int]).encode_args((Taxed(1),), {})


def test_set_of_floats_accepts_an_integer_that_converts_exactly() -> None:
    codec = taking(set[float])
    assert codec.decode_args(codec.encode_args(({1, 2.5},), {}))[0][0] == {1.0, 2.5}


class Text(str):
    __slots__ = ()


LOOKALIKES = [1, 1.0, True, 0.0, -0.0, float("nan"), "a", Text("a"), b"a", bytearray(b"a"), None, 2**70, float(2**70)]
WRAPPERS = [
    lambda value: value,
    lambda value: [value],
    lambda value: (value,),
    lambda value: {"key": [value]},
    lambda value: OrderedDict(key=[value]),
]


def test_comparison_in_c_accepts_only_what_the_strictest_walk_accepts() -> None:
    values = [wrap(value) for wrap in WRAPPERS for value in LOOKALIKES]
    accepted = [(sent, received) for sent in values for received in values if are_same_builtins(sent, received)]

    assert len(accepted) > len(values) / 2
    assert [pair for pair in accepted if find_difference(*pair, level=CheckLevel.CLASS)] == []
