"""Stored arguments with a parameter or field that the code does not have are recognized at any depth."""

from __future__ import annotations

import enum
import json
from collections.abc import Mapping, Sequence
from dataclasses import InitVar, dataclass
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
import pytest

from relet.codec.task_codec import Codec
from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_arguments, unknown_in_result
from tests.codec.test_exact_values import NEEDS_NEWER_MSGSPEC, taking

T = TypeVar("T")
NEEDS_INHERITED_CONFIG = pytest.mark.skipif(
    pydantic.VERSION.startswith("2.10."), reason="this dataclass does not get its model's settings in pydantic 2.10"
)


def ignored(codec: Codec, text: str) -> str:
    return ", ".join(codec.ignored_fields(text))


@dataclass
class Data:
    a: int
    child: Data | None = None


class Struct(msgspec.Struct, tag=True, rename={"a": "A"}):
    a: int


class OtherStruct(msgspec.Struct, tag=True):
    new: int


class Array(msgspec.Struct, array_like=True):
    a: int


class Pair(NamedTuple):
    a: int


@attrs.define
class Attrs:
    a: int


class Typed(TypedDict):
    data: NotRequired[Data]


@dataclass
class Box(Generic[T]):
    item: T


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]
    new: int = 0


class Model(pydantic.BaseModel):
    a: int = pydantic.Field(0, alias="A")
    data: list[Data] = []
    pet: Cat | Dog | None = None

    @pydantic.computed_field
    @property
    def double(self) -> int:
        return 2 * self.a


class Closed(pydantic.BaseModel, extra="forbid"): ...


class Open(pydantic.BaseModel, extra="allow"): ...


class Ignoring(pydantic.BaseModel, extra="ignore"): ...


@pytest.mark.parametrize(
    ("hint", "stored", "path"),
    [
        (Data, {"a": 1, "new": 1}, ".new"),
        (Data | None, {"a": 1, "child": {"a": 1, "child": {"a": 1, "new": None}}}, ".child.child.new"),
        (Mapping[str, Sequence[Data]], {"k": [{"a": 1}, {"a": 1, "new": 1}]}, ".k[1].new"),
        (tuple[int, Annotated[Data, "doc"]], [1, {"a": 1, "new": 1}], "[1].new"),
        (Struct | OtherStruct, {"type": "Struct", "A": 1, "new": 1}, ".new"),
        (Array, [1, 2], "[1]"),
        (Attrs, {"a": 1, "new": 1}, ".new"),
        (Typed, {"new": 1}, ".new"),
        (Typed, {"data": {"a": 1, "new": 1}}, ".data.new"),
        (Box[list[Data]], {"item": [{"a": 1, "new": 1}]}, ".item[0].new"),
        (Model, {"A": 1, "new": 1}, ".new"),
        (Model, {"data": [{"a": 1, "new": 1}]}, ".data[0].new"),
        (Model, {"pet": {"kind": "cat", "new": 1}}, ".pet.new"),
        (pydantic.RootModel[list[Data]], [{"a": 1, "new": 1}], "[0].new"),
    ],
)
def test_class_ignores_an_extra_key_and_the_codec_can_name_it(hint: Any, stored: Any, path: str) -> None:
    codec = taking(hint)
    text = json.dumps({"value": stored})
    assert ignored(codec, text) == f"value{path}"
    assert codec.decode_args(text) == codec.decode_args(codec.encode_named({"value": stored}))
    assert codec.decode_result(json.dumps(stored)) == codec.arguments(text)["value"]


class ClosedStruct(msgspec.Struct, forbid_unknown_fields=True): ...


class ClosedOuter(pydantic.BaseModel, extra="forbid"):
    data: Data | None = None
    either: Closed | Dog | None = None
    name: str = pydantic.Field("", alias="title")


@pytest.mark.parametrize(
    ("hint", "stored", "path"),
    [
        (Closed, {"new": 1}, ".new"),
        (list[ClosedStruct], [{"new": 1}], "[0].new"),
        (Pair, [1, 2], "[1]"),
        (tuple[int], [1, 2], "[1]"),
        pytest.param(ClosedOuter, {"data": {"a": 1, "new": 1}}, ".data.new", marks=NEEDS_INHERITED_CONFIG),
        (ClosedOuter, {"either": {"new": 1}}, ".either.new"),
        (ClosedOuter, {"heading": ""}, ".heading"),
    ],
)
def test_extra_key_is_unknown_if_its_class_forbids_it(hint: Any, stored: Any, path: str) -> None:
    codec = taking(hint)
    text = json.dumps({"value": stored})
    with pytest.raises(PayloadError):
        codec.decode_args(text)
    assert unknown_in_arguments(codec, text) == f"the argument value{path}"
    assert ignored(codec, text) == ""


def test_ignored_key_does_not_make_an_invalid_value_wait_for_newer_code() -> None:
    assert unknown_in_arguments(taking(Data), '{"value": {"a": "x", "new": 1}}') == ""


def test_name_of_an_ignored_field_contains_no_index_or_dictionary_key() -> None:
    text = json.dumps({"value": {"ann@example.com": [{"a": 1, "new": 1}] * 2}})
    assert set(taking(dict[str, list[Data]]).ignored_fields(text).values()) == {"value[*][*].new"}


def test_fingerprint_depends_only_on_the_stored_field_names() -> None:
    assert taking(dict[str, int]).fingerprint is None
    # Stored jobs have this value, so it must never change.
    assert taking(Attrs).fingerprint == taking(list[Late]).fingerprint == "c627d6b8b978"
    assert taking(Data).fingerprint != taking(Attrs).fingerprint


@pytest.mark.parametrize(
    ("hint", "stored"),
    [
        (Struct | OtherStruct, {"type": "OtherStruct", "new": 1}),
        (Box[Any], {"item": {"new": 1}}),
        (Model, {"A": 1, "double": 2, "pet": {"kind": "dog", "new": 1}}),
        (Open, {"new": 1}),
        (Ignoring, {"new": 1}),
    ],
)
def test_extra_json_field_is_accepted_if_the_argument_type_can_handle_it(hint: Any, stored: Any) -> None:
    codec = taking(hint)
    assert ignored(codec, json.dumps({"value": stored})) == ""
    assert codec.decode_args(codec.encode_named({"value": stored}))


def test_unknown_parameter_is_detected_even_when_another_argument_is_invalid() -> None:
    assert unknown_in_arguments(taking(int), '{"value": "x", "new": 1}') == "the argument new"
    assert unknown_in_arguments(taking(int), '{"value": "x"}') == ""


Bounded = TypeVar("Bounded", bound=Data)


@dataclass
class BoundedBox(Generic[Bounded]):
    item: Bounded


@pytest.mark.parametrize("hint", [Box[NewType("Order", Data)], Box[Annotated[Data, "note"]], BoundedBox])
def test_unknown_field_is_found_inside_a_newtype_annotated_or_generic_type(hint: Any) -> None:
    codec = taking(hint)
    assert codec.decode_args('{"value": {"item": {"a": 1}}}')[0][0].item == Data(1)
    assert ignored(codec, '{"value": {"item": {"a": 1, "new": 2}}}') == "value.item.new"


def test_unknown_field_is_found_in_a_class_that_is_defined_after_the_pydantic_class_that_uses_it() -> None:
    # Only this test may use these classes, because pydantic resolves their hints when it first validates a value.
    assert ignored(taking(EarlyModel), '{"value": {"late": {"a": 1, "new": 2}}}') == "value.late.new"
    assert ignored(taking(EarlyData), '{"value": {"late": {"a": 1, "new": 2}}}') == "value.late.new"
    assert ignored(taking(EarlyList), '{"value": [{"a": 1, "new": 2}]}') == "value[0].new"


class EarlyModel(pydantic.BaseModel):
    late: Late


@pydantic.dataclasses.dataclass
class EarlyData:
    late: Late


class EarlyList(pydantic.RootModel[Any]):
    root: list[Late]


class Late(pydantic.BaseModel):
    a: int


@dataclass
class ListBox(Box[list[T]], Generic[T]): ...


@dataclass
class DataBox(ListBox[Data], Generic[T]):
    other: T | None = None


class TypedBox(TypedDict, Generic[T]):
    item: T


class TypedDataBox(TypedBox[list[Data]]): ...


@attrs.define
class UnannotatedBox:
    item = attrs.field(type=list[Data])


class AliasedBox(pydantic.BaseModel):
    data: list[Data] = pydantic.Field(validation_alias=pydantic.AliasChoices("data", "item"))


@pytest.mark.parametrize(
    "hint",
    [ListBox[Data], DataBox[int], TypedDataBox, pytest.param(UnannotatedBox, marks=NEEDS_NEWER_MSGSPEC), AliasedBox],
)
def test_unknown_field_is_found_inside_an_inherited_unannotated_or_aliased_field(hint: Any) -> None:
    codec = taking(hint)
    assert codec.decode_args('{"value": {"item": [{"a": 1}]}}')
    assert ignored(codec, '{"value": {"item": [{"a": 1, "new": 2}]}}') == "value.item[0].new"


class Unbuildable(pydantic.BaseModel, defer_build=True):
    decoder: json.JSONDecoder


def test_deferred_model_that_cannot_be_built_does_not_affect_jobs_without_it() -> None:
    codec = taking(Unbuildable | None)
    assert codec.decode_args(codec.encode_args((None,), {})) == ((None,), {})


def test_hint_that_only_pydantic_can_resolve_does_not_hide_the_other_fields() -> None:
    Count = int  # noqa: N806  a type alias that is not visible in the module

    @dataclass
    class Inner(Box[Data]):
        count: Count  # pyright: ignore[reportInvalidTypeForm]  the local alias is the subject of the test
        data: Data

    class Outer(pydantic.BaseModel):
        inner: Inner

    codec = taking(Outer)
    inner = {"item": {"a": 1}, "count": 1, "data": {"a": 1}}
    codec.check_args(json.dumps({"value": {"inner": inner}}))
    for name in ("item", "data"):
        text = json.dumps({"value": {"inner": inner | {name: {"a": 1, "new": 2}}}})
        assert ignored(codec, text) == f"value.inner.{name}.new"


class Flattened(pydantic.BaseModel, populate_by_name=True):
    first: Data = pydantic.Field(validation_alias=pydantic.AliasPath("order", "lines", 0))
    note: str = pydantic.Field("", validation_alias=pydantic.AliasChoices(pydantic.AliasPath("order", "note"), "text"))


def test_other_keys_beside_an_alias_path_are_not_compared() -> None:
    order = {"lines": [{"a": 1, "new": 2}, "other"], "other": 1}
    assert ignored(taking(Flattened), json.dumps({"value": {"order": order}})) == "value.order.lines[0].new"


@dataclass
class Renamed:
    annotated: Annotated[Data, pydantic.Field(alias="first")]
    generated: Data
    defaulted: Data = pydantic.Field(alias="last")  # noqa: RUF009  pydantic reads the alias from this default


class Shouting(pydantic.BaseModel, alias_generator=str.upper):
    inner: Renamed


@NEEDS_INHERITED_CONFIG
@pytest.mark.parametrize("key", ["first", "GENERATED", "last"])
def test_aliases_of_a_plain_dataclass_inside_a_model_are_known_fields(key: str) -> None:
    codec = taking(Shouting)
    inner = {"first": {"A": 1}, "GENERATED": {"A": 1}, "last": {"A": 1}}
    codec.check_args(codec.encode_named({"value": {"INNER": inner}}))
    text = json.dumps({"value": {"INNER": inner | {key: {"A": 1, "NEW": 2}}}})
    assert ignored(codec, text) == f"value.INNER.{key}.NEW"


class Access(enum.Flag, boundary=enum.STRICT):
    READ = 1
    WRITE = 2


class Grant(pydantic.BaseModel):
    item: Access | None


@pytest.mark.parametrize("bits", [4, 5])
@pytest.mark.parametrize("hint", [Access, Box[Access], Grant])
def test_unknown_bit_of_a_flag_is_reported_instead_of_dropped(hint: Any, bits: int) -> None:
    codec = taking(hint)
    stored = bits if hint is Access else {"item": bits}
    arguments = json.dumps({"value": stored})
    with pytest.raises(PayloadError):
        codec.decode_args(arguments)
    assert unknown_in_arguments(codec, arguments).startswith("the value of the argument value")
    assert unknown_in_result(codec, json.dumps(stored), "the result")


@pytest.mark.parametrize("bits", [0, 3])
def test_combination_of_known_bits_is_not_taken_for_a_new_value(bits: int) -> None:
    codec = taking(tuple[Access, int])
    assert codec.decode_args(json.dumps({"value": [bits, 1]}))[0] == ((Access(bits), 1),)
    assert unknown_in_arguments(codec, json.dumps({"value": [bits, "invalid"]})) == ""


class Method(enum.Enum):
    CARD = "card"


class Level(enum.IntEnum):
    LOW = 1


@pytest.mark.parametrize(
    ("hint", "known", "new"),
    [
        (dict[Method, int], "card", "sepa"),
        (dict[Level, int], "1", "2"),
        (dict[Literal["1"], int], "1", "2"),
        (pydantic.RootModel[dict[Method, int]], "card", "sepa"),
        (pydantic.RootModel[dict[Level, int]], "1", "2"),
    ],
)
def test_new_value_is_found_in_the_key_of_a_dictionary(hint: Any, known: str, new: str) -> None:
    codec = taking(hint)
    codec.check_args(json.dumps({"value": {known: 1}}))
    arguments = json.dumps({"value": {known: 1, new: 2}})
    with pytest.raises(PayloadError):
        codec.decode_args(arguments)
    assert unknown_in_arguments(codec, arguments) == f"the value of the argument value.{new}"
    assert unknown_in_result(codec, json.dumps({new: 2}), "the result")
    assert unknown_in_arguments(codec, json.dumps({"value": {known: "invalid"}})) == ""


def test_text_is_not_taken_for_a_new_value_of_an_integer_key() -> None:
    assert unknown_in_arguments(taking(dict[Level, int]), '{"value": {"high": 1}}') == ""


@dataclass
class WithConstant:
    currency: ClassVar[str] = "EUR"


def test_field_is_unknown_if_a_dataclass_has_only_a_class_variable_of_that_name() -> None:
    assert ignored(taking(WithConstant), '{"value": {"currency": "CHF"}}') == "value.currency"


@dataclass
class Initialized:
    data: InitVar[Data]


def test_unknown_field_is_found_in_an_init_var() -> None:
    codec = taking(pydantic.RootModel[Initialized])
    assert ignored(codec, '{"value": {"data": {"a": 1}}}') == ""
    assert ignored(codec, '{"value": {"data": {"a": 1, "new": 2}}}') == "value.data.new"


class Point(NamedTuple):
    x: int
    data: Data | None = None


@pytest.mark.parametrize(
    ("point", "unknown"),
    [
        ({"x": 1, "new": 2}, "the argument value.new"),
        ([1, None, 2], "the argument value[2]"),
        ({"x": 1}, ""),
        ([1], ""),
    ],
)
def test_unknown_field_is_found_in_both_forms_of_a_named_tuple_inside_a_model(point: Any, unknown: str) -> None:
    assert unknown_in_arguments(taking(pydantic.RootModel[Point]), json.dumps({"value": point})) == unknown


class Place(pydantic.BaseModel):
    point: Point

    @pydantic.field_validator("point", mode="before")
    @classmethod
    def read_geojson(cls, given: Any) -> Any:
        return given["coordinates"]

    @pydantic.field_serializer("point")
    def write_geojson(self, point: Point) -> Any:
        return {"type": "Point", "coordinates": [point.x]}


def test_named_tuple_may_have_a_custom_json_object() -> None:
    codec = taking(Place)
    place = Place.model_validate({"point": {"coordinates": [1]}})
    assert codec.decode_args(codec.encode_args((place,), {})) == ((place,), {})


def test_new_tag_of_a_union_is_left_to_newer_code() -> None:
    arguments = json.dumps({"value": {"pet": {"kind": "fish"}}})
    assert unknown_in_arguments(taking(Model), arguments) == "the value of the argument value.pet.kind"
