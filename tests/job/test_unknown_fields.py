"""Stored arguments with a parameter or field that the code does not have are recognized at any depth."""

from __future__ import annotations

import enum
import json
from collections.abc import Mapping, Sequence
from dataclasses import InitVar, dataclass
from functools import cached_property
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, NewType, NotRequired, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
import pytest

from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_arguments, unknown_in_result
from tests.job.test_exact_values import taking

T = TypeVar("T")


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

    @cached_property
    def double(self) -> int:
        return 2 * self.a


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


class Migrating(pydantic.BaseModel):
    name: str = ""

    @pydantic.model_validator(mode="before")
    @classmethod
    def _rename(cls, given: dict[str, Any]) -> dict[str, Any]:
        return {"name": given["title"]} if "title" in given else given


@pytest.mark.parametrize(
    ("hint", "stored", "path"),
    [
        (Data, {"a": 1, "new": 1}, ".new"),
        (Data, {"renamed": 1}, ".renamed"),
        (Data | None, {"a": 1, "child": {"a": 1, "child": {"a": 1, "new": None}}}, ".child.child.new"),
        (Mapping[str, Sequence[Data]], {"k": [{"a": 1}, {"a": 1, "new": 1}]}, ".k[1].new"),
        (tuple[int, Annotated[Data, "doc"]], [1, {"a": 1, "new": 1}], "[1].new"),
        (Struct | OtherStruct, {"type": "Struct", "A": 1, "new": 1}, ".new"),
        (Array, [1, 2], "[1]"),
        (Pair, [1, 2], "[1]"),
        (Attrs, {"a": 1, "new": 1}, ".new"),
        (Typed, {"new": 1}, ".new"),
        (Typed, {"data": {"a": 1, "new": 1}}, ".data.new"),
        (Box[list[Data]], {"item": [{"a": 1, "new": 1}]}, ".item[0].new"),
        (Model, {"A": 1, "new": 1}, ".new"),
        (Model, {"data": [{"a": 1, "new": 1}]}, ".data[0].new"),
        (Model, {"pet": {"kind": "cat", "new": 1}}, ".pet.new"),
        (pydantic.RootModel[list[Data]], [{"a": 1, "new": 1}], "[0].new"),
        (Closed, {"new": 1}, ".new"),
        (Migrating, {"title": "a", "new": 1}, ".new"),
    ],
)
def test_decoding_an_argument_with_an_unknown_field_raises_an_error(hint: Any, stored: Any, path: str) -> None:
    codec = taking(hint)
    text = json.dumps({"value": stored})
    assert codec.unknown_argument(text) == f"value{path}"
    with pytest.raises(PayloadError, match="has no such field"):
        codec.decode_args(text)
    with pytest.raises(PayloadError, match=r"has no such field\. Nothing was written"):
        codec.encode_named({"value": stored})


@pytest.mark.parametrize(
    ("hint", "stored"),
    [
        (Struct | OtherStruct, {"type": "OtherStruct", "new": 1}),
        (Attrs, {"a": 1, "double": 2}),
        (Box[Any], {"item": {"new": 1}}),
        (Model, {"A": 1, "double": 2, "pet": {"kind": "dog", "new": 1}}),
        (Open, {"new": 1}),
        (Ignoring, {"new": 1}),
        (Migrating, {"title": "a"}),
    ],
)
def test_extra_json_field_is_accepted_if_the_argument_type_can_handle_it(hint: Any, stored: Any) -> None:
    codec = taking(hint)
    assert codec.unknown_argument(json.dumps({"value": stored})) == ""
    assert codec.decode_args(codec.encode_named({"value": stored}))


def test_unknown_parameter_is_detected_even_when_another_argument_is_invalid() -> None:
    assert taking(int).unknown_argument('{"value": "x", "new": 1}') == "new"
    assert taking(int).unknown_argument('{"value": "x"}') == ""


def test_unknown_field_in_a_stored_job_result_is_reported() -> None:
    codec = taking(Cat)
    assert codec.unknown_result_field('{"kind":"cat","new":1}') == "new"
    assert codec.unknown_result_field(codec.encode_result({"kind": "cat", "new": 1})) == ""


Bounded = TypeVar("Bounded", bound=Data)


@dataclass
class BoundedBox(Generic[Bounded]):
    item: Bounded


@pytest.mark.parametrize("hint", [Box[NewType("Order", Data)], Box[Annotated[Data, "note"]], BoundedBox])
def test_unknown_field_is_rejected_inside_a_newtype_annotated_or_generic_type(hint: Any) -> None:
    codec = taking(hint)
    assert codec.decode_args('{"value": {"item": {"a": 1}}}')[0][0].item == Data(1)
    with pytest.raises(PayloadError, match=r"item\.new"):
        codec.decode_args('{"value": {"item": {"a": 1, "new": 2}}}')


def test_unknown_field_is_found_in_a_class_that_is_defined_after_the_pydantic_class_that_uses_it() -> None:
    # Only this test may use these classes, because pydantic resolves their hints when it first validates a value.
    assert taking(EarlyModel).unknown_argument('{"value": {"late": {"a": 1, "new": 2}}}') == "value.late.new"
    assert taking(EarlyData).unknown_argument('{"value": {"late": {"a": 1, "new": 2}}}') == "value.late.new"
    assert taking(EarlyList).unknown_argument('{"value": [{"a": 1, "new": 2}]}') == "value[0].new"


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


@pytest.mark.parametrize("hint", [ListBox[Data], DataBox[int], TypedDataBox, UnannotatedBox, AliasedBox])
def test_unknown_field_is_found_inside_an_inherited_unannotated_or_aliased_field(hint: Any) -> None:
    codec = taking(hint)
    assert codec.decode_args('{"value": {"item": [{"a": 1}]}}')
    assert codec.unknown_argument('{"value": {"item": [{"a": 1, "new": 2}]}}') == "value.item[0].new"


class Card(pydantic.BaseModel):
    amount: int


class Transfer(pydantic.BaseModel):
    amount: int
    iban: str
    dry_run: bool = False


class Payment(pydantic.BaseModel):
    method: Card | Transfer


def test_field_is_unknown_if_only_a_model_that_refuses_the_value_declares_it() -> None:
    codec = taking(Payment)
    assert codec.unknown_argument('{"value": {"method": {"amount": 1, "dry_run": true}}}') == "value.method.dry_run"
    assert codec.unknown_argument('{"value": {"method": {"amount": 1, "iban": "DE1", "dry_run": true}}}') == ""


@attrs.define
class Computing:
    a: int

    @property
    def total(self) -> int:
        return self.a

    def send(self) -> None: ...


@pytest.mark.parametrize("name", ["total", "send"])
def test_field_is_unknown_if_an_attrs_class_has_only_a_property_or_method_of_that_name(name: str) -> None:
    assert taking(Computing).unknown_argument(json.dumps({"value": {"a": 1, name: 2}})) == f"value.{name}"


class Unbuildable(pydantic.BaseModel, defer_build=True):
    decoder: json.JSONDecoder


def test_deferred_model_that_cannot_be_built_does_not_affect_jobs_without_it() -> None:
    codec = taking(Unbuildable | None)
    assert codec.decode_args(codec.encode_args((None,), {})) == ((None,), {})


class EarlierThanEnqueue(pydantic.BaseModel):
    late: LaterThanEnqueue  # noqa: F821  # pyright: ignore[reportUndefinedVariable]  the test defines this name


def test_unknown_field_is_found_in_a_class_that_is_defined_after_the_first_enqueue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    codec = taking(EarlierThanEnqueue | None)
    codec.encode_args((None,), {})
    monkeypatch.setitem(globals(), "LaterThanEnqueue", Late)
    assert codec.unknown_argument('{"value": {"late": {"a": 1}}}') == ""
    assert codec.unknown_argument('{"value": {"late": {"a": 1, "new": 2}}}') == "value.late.new"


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
        assert codec.unknown_argument(text) == f"value.inner.{name}.new"


class Flattened(pydantic.BaseModel, populate_by_name=True):
    first: Data = pydantic.Field(validation_alias=pydantic.AliasPath("order", "lines", 0))
    note: str = pydantic.Field("", validation_alias=pydantic.AliasChoices(pydantic.AliasPath("order", "note"), "text"))


class FlattenedIgnoring(Flattened, extra="ignore"): ...


class FlattenedMigrating(Flattened, Migrating): ...


class SecondLine(pydantic.BaseModel, populate_by_name=True):
    line: Data = pydantic.Field(validation_alias=pydantic.AliasPath("order", "lines", 1))


class LastLine(pydantic.BaseModel, populate_by_name=True):
    line: Data = pydantic.Field(validation_alias=pydantic.AliasPath("order", "lines", -1))


@pytest.mark.parametrize(
    ("hint", "order", "path"),
    [
        (Flattened, {"lines": [{"a": 1}], "note": "x"}, ""),
        (Flattened, {"lines": [{"a": 1}, "new"]}, "value.order.lines[1]"),
        (FlattenedIgnoring, {"lines": [{"a": 1}, "new"]}, ""),
        (SecondLine, {"lines": ["unused", {"a": 1}]}, ""),
        (SecondLine, {"lines": ["unused", {"a": 1}, "new"]}, "value.order.lines[2]"),
        (LastLine, {"lines": ["unused", "unused", {"a": 1}]}, ""),
        (LastLine, {"lines": ["unused", {"a": 1, "new": 2}]}, "value.order.lines[1].new"),
        (Flattened, {"lines": [{"a": 1, "new": 2}]}, "value.order.lines[0].new"),
        (Flattened, {"lines": [{"a": 1}], "new": 2}, "value.order.new"),
        (FlattenedIgnoring, {"lines": [{"a": 1}], "new": 2}, ""),
        (FlattenedMigrating, {"lines": [{"a": 1}], "new": 2}, ""),
    ],
)
def test_unknown_field_is_found_under_an_alias_path(hint: Any, order: Any, path: str) -> None:
    assert taking(hint).unknown_argument(json.dumps({"value": {"order": order}})) == path


@dataclass
class Renamed:
    annotated: Annotated[Data, pydantic.Field(alias="first")]
    generated: Data
    defaulted: Data = pydantic.Field(alias="last")  # noqa: RUF009  pydantic reads the alias from this default


class Shouting(pydantic.BaseModel, alias_generator=str.upper):
    inner: Renamed


@pytest.mark.parametrize("key", ["first", "GENERATED", "last"])
def test_aliases_of_a_plain_dataclass_inside_a_model_are_known_fields(key: str) -> None:
    codec = taking(Shouting)
    inner = {"first": {"A": 1}, "GENERATED": {"A": 1}, "last": {"A": 1}}
    codec.check_args(codec.encode_named({"value": {"INNER": inner}}))
    text = json.dumps({"value": {"INNER": inner | {key: {"A": 1, "NEW": 2}}}})
    assert codec.unknown_argument(text) == f"value.INNER.{key}.NEW"


@dataclass
class PlainTransfer:
    a: int
    iban: str
    new: int = 0


class ClosedCard(pydantic.BaseModel, extra="forbid"):
    amount: int


class Untagged(pydantic.BaseModel):
    method: Data | PlainTransfer | ClosedCard | Transfer


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ({"a": 1, "new": 2}, "value.method.new"),
        ({"amount": 1, "dry_run": True}, "value.method.dry_run"),
        ({"a": 1, "iban": "DE1", "new": 2}, ""),
        ({"a": 1}, ""),
    ],
)
def test_field_is_unknown_if_the_class_that_declares_it_lacks_a_required_field(method: Any, path: str) -> None:
    assert taking(Untagged).unknown_argument(json.dumps({"value": {"method": method}})) == path


class Access(enum.Flag):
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


class Rate(float, enum.Enum):
    REDUCED = 0.07


@pytest.mark.parametrize(
    ("hint", "known", "new"),
    [
        (dict[Method, int], "card", "sepa"),
        (dict[Level, int], "1", "2"),
        (dict[Literal["1"], int], "1", "2"),
        (dict[Access, int], "3", "5"),
        (pydantic.RootModel[dict[Method, int]], "card", "sepa"),
        (pydantic.RootModel[dict[Level, int]], "1", "2"),
        (pydantic.RootModel[dict[Rate, int]], "0.07", "0.19"),
        (pydantic.RootModel[dict[Rate, int]], "0.07", "1e-05"),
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
    assert taking(WithConstant).unknown_argument('{"value": {"currency": "CHF"}}') == "value.currency"


class Embedding(pydantic.BaseModel):
    data: pydantic.Json[Data] | None = None
    methods: pydantic.Json[list[Method]] | None = None
    text: Data | str = ""


@pytest.mark.parametrize(
    ("value", "unknown"),
    [
        ({"data": '{"a": 1, "new": 2}'}, "the argument value.data.new"),
        ({"methods": '["card", "sepa"]'}, "the value of the argument value.methods[1]"),
        ({"data": '{"a": 1}', "methods": '["card"]'}, ""),
        ({"data": "{invalid"}, ""),
        ({"text": '{"a": 1, "new": 2}'}, ""),
    ],
)
def test_addition_is_found_in_a_string_that_the_model_parses_as_json(value: Any, unknown: str) -> None:
    assert unknown_in_arguments(taking(Embedding), json.dumps({"value": value})) == unknown


@dataclass
class Initialized:
    data: InitVar[Data]


def test_unknown_field_is_found_in_an_init_var() -> None:
    codec = taking(pydantic.RootModel[Initialized])
    assert codec.unknown_argument('{"value": {"data": {"a": 1}}}') == ""
    assert codec.unknown_argument('{"value": {"data": {"a": 1, "new": 2}}}') == "value.data.new"


class Renaming(pydantic.BaseModel):
    data: Annotated[Data, pydantic.BeforeValidator(lambda given: {"a": given["legacy"]})]


def test_key_that_only_the_validator_of_a_field_reads_is_known() -> None:
    codec = taking(Renaming)
    assert codec.decode_args('{"value": {"data": {"legacy": 1}}}')[0][0].data == Data(1)
    assert codec.unknown_argument('{"value": {"data": {"legacy": 1, "new": 2}}}') == "value.data.new"


class Point(NamedTuple):
    x: int
    data: Data | None = None


@pytest.mark.parametrize(
    ("point", "unknown"),
    [
        ({"x": 1, "new": 2}, "the value of the argument value.new"),
        ({"x": 1, "data": {"a": 1, "new": 2}}, "the argument value.data.new"),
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


@pytest.mark.parametrize("tag", [3, True, None])
def test_tag_of_another_json_type_is_left_to_newer_code(tag: Any) -> None:
    arguments = json.dumps({"value": {"pet": {"kind": tag}}})
    assert unknown_in_arguments(taking(Model), arguments) == "the value of the argument value.pet.kind"
