"""In a union without a tag, a field is unknown if the class that pydantic picks lacks it, even if another class has it."""

import json
from dataclasses import dataclass
from typing import Annotated, Any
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
