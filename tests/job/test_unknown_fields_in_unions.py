"""In a union without a tag, a field is unknown if the class that pydantic picks lacks it, even if another class has it."""

import json
from dataclasses import dataclass
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

import pydantic
import pytest
from typing_extensions import TypedDict

from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_arguments, unknown_in_result
from tests.job.test_exact_values import taking


@dataclass(frozen=True)
class ById:
    account: int


@dataclass(frozen=True)
class ByName:
    account: str
    dry_run: bool = False


class IdDict(TypedDict):
    account: int


class NameDict(TypedDict):
    account: str
    dry_run: bool


@dataclass
class WithExcludedField:
    account: str
    dry_run: Annotated[bool, pydantic.Field(exclude=True)] = False


class Lenient(pydantic.BaseModel, extra="ignore"):
    account: str


def holding(hint: Any, **fields: Any) -> Any:
    return pydantic.create_model("Payment", to=(hint, ...), **fields)


NEW = {"account": 1, "dry_run": True}
KNOWN = {"account": "ann", "dry_run": True}
HINTS = {
    "dataclasses": holding(ById | ByName),
    "typed dictionaries": holding(IdDict | NameDict),
    "optional model": holding(ById | ByName) | None,
    "random default": holding(ById | ByName, id=(UUID, pydantic.Field(default_factory=uuid4))),
    "excluded field": holding(ById | WithExcludedField),
    "root model inside": holding(pydantic.RootModel[ById | ByName]),
}


def arguments(value: Any) -> str:
    return json.dumps({"value": value})


@pytest.mark.parametrize("hint", HINTS.values(), ids=HINTS)
def test_field_is_unknown_if_the_types_of_the_values_select_a_class_without_it(hint: Any) -> None:
    codec = taking(hint)
    with pytest.raises(PayloadError):
        codec.decode_args(arguments({"to": NEW}))
    assert unknown_in_arguments(codec, arguments({"to": NEW})) == "the argument value.to.dry_run"
    assert unknown_in_result(codec, json.dumps({"to": NEW}), "the result") == "the field to.dry_run in the result"


@pytest.mark.parametrize("hint", HINTS.values(), ids=HINTS)
@pytest.mark.parametrize("to", [KNOWN, KNOWN | {"dry_run": False}, {"account": 1}])
def test_field_of_the_selected_class_is_known(hint: Any, to: Any) -> None:
    codec = taking(hint)
    codec.check_args(arguments({"to": to}))
    assert not unknown_in_result(codec, json.dumps({"to": to}), "the result")


@pytest.mark.parametrize("hint", [pydantic.RootModel[ById | ByName], pydantic.RootModel[ById | ByName] | None])
def test_unknown_field_is_found_in_the_union_of_a_root_model(hint: Any) -> None:
    assert taking(hint).unknown_argument(arguments(NEW)) == "value.dry_run"
    assert taking(hint).unknown_argument(arguments(KNOWN)) == ""


def test_unknown_field_is_found_in_a_union_that_is_sent_as_a_json_string() -> None:
    codec = taking(holding(Annotated[ById | ByName, pydantic.Json()]))
    assert codec.unknown_argument(arguments({"to": json.dumps(NEW)})) == "value.to.dry_run"
    assert codec.unknown_argument(arguments({"to": json.dumps(KNOWN)})) == ""


def test_field_is_unknown_if_the_order_of_the_union_selects_a_class_without_it() -> None:
    codec = taking(holding(Annotated[ById | ByName, pydantic.Field(union_mode="left_to_right")]))
    assert codec.unknown_argument(arguments({"to": {"account": "1", "dry_run": True}})) == "value.to.dry_run"
    assert codec.unknown_argument(arguments({"to": KNOWN})) == ""


def test_long_list_of_unions_is_not_decoded_once_for_each_item() -> None:
    decoded: list[Any] = []
    counted = Annotated[list[ById | ByName], pydantic.AfterValidator(lambda items: decoded.append(items) or items)]
    codec = taking(holding(counted))
    assert codec.unknown_argument(arguments({"to": [*[KNOWN] * 500, NEW]})) == "value.to[500].dry_run"
    assert len(decoded) == 3


def test_union_with_a_model_that_ignores_extra_fields_allows_them() -> None:
    assert taking(holding(ById | Lenient)).unknown_argument(arguments({"to": KNOWN})) == ""


def test_invalid_value_beside_a_union_is_not_taken_for_an_unknown_field() -> None:
    codec = taking(holding(ById | ByName, amount=(int, ...)))
    assert unknown_in_arguments(codec, arguments({"to": KNOWN, "amount": "many"})) == ""


class Strict(pydantic.BaseModel, extra="forbid"):
    account: int


class NameModel(pydantic.BaseModel):
    account: str
    dry_run: bool = False


class Numbered(pydantic.BaseModel):
    account: Literal[1]


class Single(NamedTuple):
    account: int


@pytest.mark.parametrize(
    ("hint", "to", "path"),
    [
        (Strict | ByName, NEW, ".dry_run"),
        (Strict | NameModel, NEW, ".dry_run"),
        (Single | tuple[str, int], [1, 2], "[1]"),
        (Numbered | ByName, {"account": 2}, ".account"),
        (tuple[()], [1], "[0]"),
    ],
)
def test_addition_is_reported_if_every_member_refuses_the_value(hint: Any, to: Any, path: str) -> None:
    codec = taking(holding(hint))
    with pytest.raises(PayloadError):
        codec.decode_args(arguments({"to": to}))
    assert unknown_in_arguments(codec, arguments({"to": to})) == f"the value of the argument value.to{path}"


@pytest.mark.parametrize("to", [{"account": []}, {"dry_run": True}])
def test_invalid_value_in_a_union_is_not_taken_for_an_addition(to: Any) -> None:
    assert unknown_in_arguments(taking(holding(ById | ByName)), arguments({"to": to})) == ""


def test_dropped_field_is_found_if_the_items_are_reordered() -> None:
    codec = taking(holding(Annotated[list[ById | ByName], pydantic.AfterValidator(lambda items: items[::-1])]))
    assert codec.unknown_argument(arguments({"to": [NEW, KNOWN]})) == "value.to[0].dry_run"
    assert codec.unknown_argument(arguments({"to": [{"account": 1}, KNOWN]})) == ""


def test_long_list_with_excluded_fields_is_not_decoded_once_for_each_item() -> None:
    decoded: list[Any] = []
    count = pydantic.BeforeValidator(lambda items: decoded.append(items) or items)
    codec = taking(holding(Annotated[list[ById | WithExcludedField], count]))
    assert codec.unknown_argument(arguments({"to": [KNOWN] * 200})) == ""
    assert len(decoded) < 50
    assert codec.unknown_argument(arguments({"to": [*[KNOWN] * 200, NEW]})) == "value.to[200].dry_run"


def test_field_that_a_validator_reads_is_known_beside_a_union() -> None:
    class Options(pydantic.BaseModel):
        is_urgent: bool

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, data: Any) -> Any:
            return {"is_urgent": bool(data.get("urgent"))}

    codec = taking(holding(ById | ByName, options=(Options, ...)))
    codec.check_args(arguments({"to": KNOWN, "options": {"urgent": True}}))


def test_field_is_known_if_a_member_of_any_type_keeps_it() -> None:
    codec = taking(holding(ById | Any))
    codec.check_args(arguments({"to": {"iban": "DE02"}}))


def test_unknown_field_is_found_in_an_optional_class_whose_tag_is_converted() -> None:
    class Card(pydantic.BaseModel):
        kind: Annotated[Literal["card"], pydantic.BeforeValidator(str.lower)]

    stored = arguments({"to": {"kind": "CARD", "dry_run": True}})
    assert taking(holding(Card | None)).unknown_argument(stored) == "value.to.dry_run"
