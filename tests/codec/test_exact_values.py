"""Values whose JSON alone would lose something arrive as they were sent, or are refused."""

from __future__ import annotations

import json
from collections import OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from enum import IntEnum, StrEnum
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from relet.codec import parse_argument_text, trailer
from relet.codec.by_name import encode_by_name, encode_event
from relet.codec.task_codec import Codec
from relet.errors import PayloadError

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
MORNING = datetime(2030, 3, 30, 9, tzinfo=BERLIN)
NEEDS_NEWER_MSGSPEC = pytest.mark.skipif(msgspec.__version__.startswith("0.19."), reason="msgspec 0.19 lacks this")


def taking(hint: Any) -> Codec:
    def task(value: Any) -> Any: ...

    task.__annotations__ = {"value": hint, "return": hint}
    return Codec.for_function(task, task="shop.task")


def arrivals(hint: Any, value: Any) -> list[Any]:
    """Return what arrives when `value` is an argument, an argument by name, a result and an event."""
    codec = taking(hint)
    arguments = (
        codec.encode_args((value,), {}),
        codec.encode_named({"value": value}),
        encode_by_name({"value": value}, task="shop.task"),
        trailer.as_member("value", codec.encode_result(value)),
    )
    results = (codec.encode_result(value), encode_event("answer", value, max_bytes=10_000))
    return [*(codec.decode_args(text)[0][0] for text in arguments), *map(codec.decode_result, results)]


@dataclass(frozen=True)
class Meeting:
    at: datetime


class Slot(msgspec.Struct, frozen=True, rename="camel"):
    starts_at: datetime


@attrs.frozen
class Alarm:
    at: datetime


class Span(NamedTuple):
    start: datetime
    end: datetime


class Entry(TypedDict):
    at: datetime


class Booking(pydantic.BaseModel, frozen=True):
    at: datetime = pydantic.Field(alias="when")


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (datetime, MORNING),
        (datetime | None, datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1)),
        (datetime, datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN)),
        (Span, Span(MORNING, MORNING.astimezone(ZoneInfo("Europe/Paris")))),
        (list[datetime], [MORNING.astimezone(timezone(timedelta(hours=1))), MORNING]),
        pytest.param(dict[datetime, tuple[Meeting, ...]], {MORNING: (Meeting(MORNING),)}, marks=NEEDS_NEWER_MSGSPEC),
        (frozenset[Meeting], frozenset({Meeting(MORNING)})),
        (dict[int, Slot], {7: Slot(MORNING)}),
        (Alarm, Alarm(MORNING)),
        (Entry, {"at": MORNING}),
        (list[Booking], [Booking(when=MORNING)]),
    ],
)
def test_datetime_argument_keeps_its_named_time_zone(hint: Any, value: Any) -> None:
    assert set(map(repr, arrivals(hint, value))) == {repr(value)}


def test_datetime_with_a_named_time_zone_is_still_stored_as_plain_iso_json() -> None:
    """The name of the zone is encoded in trailing whitespace."""
    text = taking(datetime).encode_args((MORNING,), {})
    assert text.rstrip(" \t") == '{"value":"2030-03-30T09:00:00+01:00"}'
    assert json.loads(text) == {"value": "2030-03-30T09:00:00+01:00"}
    assert taking(datetime).encode_args((MORNING.astimezone(UTC),), {}) == '{"value":"2030-03-30T08:00:00Z"}'


@pytest.mark.parametrize("whitespace", ["", "\t", " \t", "\t" * 17, " " * 16 + "\t", "\n"])
def test_trailing_whitespace_after_json_arguments_is_ignored(whitespace: str) -> None:
    """This whitespace encodes no metadata."""
    assert taking(int).decode_args('{"value":7}' + whitespace) == ((7,), {})


def test_decoding_a_datetime_fails_if_this_host_does_not_know_its_time_zone() -> None:
    text = trailer.attach('"2030-03-30T09:00:00+01:00"', {"zone": "Europe/Atlantis"})
    with pytest.raises(PayloadError, match="does not know the time zone 'Europe/Atlantis'"):
        taking(datetime).decode_result(text)


class Address(pydantic.BaseModel):
    city: str | None = None
    street: str | None = None


class Patch(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    name: str | None = None
    email: str | None = None
    addresses: list[Address] = []


def test_pydantic_model_keeps_its_field_values_and_remembers_which_fields_were_set() -> None:
    patch = Patch(email=None, addresses=[Address(city="Oslo")])
    for (arrived,) in arrivals(list[Patch], [patch]):
        assert arrived.model_dump(exclude_unset=True) == {"email": None, "addresses": [{"city": "Oslo"}]}
        assert arrived.id == patch.id


def test_pydantic_model_passed_as_plain_json_remembers_which_fields_were_set() -> None:
    codec = taking(Patch)
    (arrived,), _ = codec.decode_args(codec.encode_named({"value": {"name": "Ann"}}))
    assert arrived.model_fields_set == {"name"}


class Stamp(datetime):
    """A subclass of datetime, as pandas and freezegun have."""

    nanosecond = 0


class PreciseStamp(Stamp):
    nanosecond = 1


class Day(date): ...


class Interval(timedelta): ...


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (datetime, Stamp(2030, 3, 30, 9, tzinfo=BERLIN), MORNING),
        (Stamp, Stamp(2030, 3, 30, 9, tzinfo=BERLIN), Stamp(2030, 3, 30, 9, tzinfo=BERLIN)),
        (Meeting, Meeting(Stamp(2030, 3, 30, 9, tzinfo=BERLIN)), Meeting(MORNING)),
        (dict[date, timedelta], {Day(2030, 1, 2): Interval(1, 2, 3)}, {date(2030, 1, 2): timedelta(1, 2, 3)}),
    ],
)
def test_subclass_of_a_date_or_time_class_is_decoded_as_the_class_in_the_type_hint(
    hint: Any, value: Any, expected: Any
) -> None:
    assert set(map(repr, arrivals(hint, value))) == {repr(expected)}


@dataclass(frozen=True)
class Approved:
    payment: int


@dataclass(frozen=True)
class Declined:
    payment: int


@dataclass
class Yes: ...


@dataclass
class No: ...


class Paid(pydantic.BaseModel):
    payment: int


class Credit(NamedTuple):
    cents: int


class Debit(NamedTuple):
    cents: int


class Low(IntEnum):
    ONE = 1


class High(IntEnum):
    ONE = 1


@pytest.mark.parametrize(
    ("hint", "value", "problem"),
    [
        (Approved, Declined(7), "a Declined would arrive as an Approved"),
        (dict[str, list[Approved]], {"a": [Declined(7)]}, "a Declined would arrive as an Approved"),
        (set[Approved], {Declined(7)}, "its members would not arrive unchanged"),
        (Paid, Declined(7), "a Declined would arrive as a Paid"),
        (Yes, No(), "a No would arrive as a Yes"),
        (Credit, Debit(7), "a Debit would arrive as a Credit"),
        (Low, High.ONE, "a High would arrive as a Low"),
        (float, 2**53 + 1, "would be rounded"),
        (float | None, -(2**53) - 1, "would be rounded"),
        (dict[str, list[float]], {"a": [1.5, 2**53 + 1]}, "would be rounded"),
        (set[float], {2**53 + 1}, "its members would not arrive unchanged"),
        (datetime, PreciseStamp(2030, 1, 1, tzinfo=UTC), "nanoseconds would be lost"),
        (datetime, Stamp(2030, 1, 1), "has no time zone"),
    ],
)
def test_argument_or_result_is_refused_if_serialization_would_change_it(hint: Any, value: Any, problem: str) -> None:
    with pytest.raises(PayloadError, match=problem):
        taking(hint).encode_args((value,), {})
    with pytest.raises(PayloadError, match=problem):
        taking(hint).encode_result(value)


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


def test_values_that_convert_to_the_hinted_type_without_loss_are_accepted() -> None:
    assert arrivals(float, 2**60) == [2.0**60] * 6
    assert taking(Page[int]).encode_result(Page(items=[1])) == '{"items":[1]}'


@dataclass
class Note:
    text: str


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (str, b"approved"),
        (Path, b"approved"),
        (set[str], {b"approved"}),
        (dict[str, int], {b"approved": 1}),
        (Note, {"text": b"approved"}),
        (Address, {"city": b"Oslo"}),
    ],
)
def test_bytes_are_rejected_where_the_type_hint_expects_a_string(hint: Any, value: Any) -> None:
    codec = taking(hint)
    with pytest.raises(PayloadError, match="Base64"):
        codec.decode_result(encode_event("answer", value, max_bytes=1_000))
    with pytest.raises(PayloadError, match="Base64"):
        codec.encode_named({"value": value})


@pytest.mark.parametrize("hint", [Any, dict[str, Any], dict[str, bytes]])
def test_bytes_in_an_event_are_decoded_as_bytes_if_the_type_hint_allows_them(hint: Any) -> None:
    assert taking(hint).decode_result(encode_event("answer", {"a": b"\xff"}, max_bytes=1_000)) == {"a": b"\xff"}


class Kind(StrEnum):
    WELCOME = "welcome"


class SafeText(str):
    __slots__ = ()


def reordered() -> OrderedDict[str, int]:
    ordered = OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    return ordered


@pytest.mark.parametrize(
    "value",
    [
        (1, [2, (3,)]),
        Credit(7),
        {"body": SafeText("Hello"), SafeText("kind"): Kind.WELCOME},
        Low.ONE,
        reordered(),
        defaultdict(list[int], a=[1]),
    ],
)
def test_parameter_without_a_type_hint_accepts_the_values_that_json_dumps_accepts(value: Any) -> None:
    def task(one, *rest, **named): ...  # pyright: ignore  # noqa: PGH003  the missing hints are the test

    codec = Codec.for_function(task)  # pyright: ignore[reportUnknownArgumentType]
    expected = json.loads(json.dumps(value))
    arrived = codec.decode_args(codec.encode_args((value, value), {"other": value}))
    assert repr(arrived) == repr(((expected, expected), {"other": expected}))
    assert codec.decode_result(codec.encode_result(value)) == expected


def test_int_parameter_accepts_a_float_without_a_fractional_part() -> None:
    def task(count: int | None, rows: list[Approved], paid: Paid, other: Any, either: int | float) -> None: ...  # noqa: PYI041  the union is the test

    codec = Codec.for_function(task)
    given = {"count": 3.0, "rows": [{"payment": 4.0}], "paid": {"payment": 5.0}, "other": 6.0, "either": 7.0}
    for text in (codec.encode_named(given), json.dumps(given)):
        assert repr(codec.decode_args(text)[0]) == repr((3, [Approved(4)], Paid(payment=5), 6.0, 7.0))
    for inexact in (3.5, 2.0**53):
        with pytest.raises(PayloadError, match=r"at count: expected int \| null, got float"):
            codec.encode_named(given | {"count": inexact})


@pytest.mark.parametrize(
    ("hint", "given", "example"),
    [
        (date, "1/31/2030", "2030-01-31"),
        (date | None, 20300131, "2030-01-31"),
        (datetime, "2030-01-31", "2030-01-31T09:00:00Z"),
        (timedelta, "90", "PT90S"),
    ],
)
def test_error_for_an_invalid_date_or_time_argument_shows_a_valid_example(hint: Any, given: Any, example: str) -> None:
    with pytest.raises(PayloadError, match=f'write it like "{example}"'):
        taking(hint).encode_named({"value": given})
    assert taking(hint).encode_named({"value": example}) == f'{{"value":"{example}"}}'


@pytest.mark.parametrize(
    ("hint", "word", "expected"),
    [
        (str | None, "12345", "12345"),
        (str | None, "true", "true"),
        (str | None, "NaN", "NaN"),
        (str | None, "null", None),
        (Path | None, "2030", "2030"),
        (int | str, "12345", 12345),
        (int | None, "12345", 12345),
        (list[str] | None, '["a"]', ["a"]),
        (Any, "12345", 12345),
    ],
)
def test_command_line_argument_stays_a_string_if_the_parameter_accepts_only_strings(
    hint: Any, word: str, expected: Any
) -> None:
    assert parse_argument_text(word, "value", taking(hint).signature) == expected


def test_union_of_an_integer_and_a_fixed_tuple_is_supported() -> None:
    codec = taking(int | tuple[int, str])
    for value in (7, (7, "a")):
        assert codec.decode_args(codec.encode_args((value,), {})) == ((value,), {})
    with pytest.raises(PayloadError):
        codec.encode_args((2**63,), {})


class Pieces(pydantic.BaseModel):
    amount: int


class Kilos(pydantic.BaseModel):
    amount: float


class Load(pydantic.BaseModel):
    size: Pieces | Kilos
    note: str = ""


def test_whole_float_keeps_its_model_in_a_union() -> None:
    load = Load(size=Kilos(amount=3.0))
    assert set(map(repr, arrivals(Load, load))) == {repr(load)}


def test_key_that_resembles_metadata_is_an_ordinary_key() -> None:
    loads = {key: Load(size=Pieces(amount=1)) for key in ("bytes", "zone", "unset", '"bytes":true')}
    for arrived in arrivals(dict[str, Load], loads):
        assert arrived == loads
        assert all(load.model_fields_set == {"size"} for load in arrived.values())
