"""Check what Relet assumes about the internals of pydantic."""

from typing import Generic, TypeVar

from pydantic import BaseModel, RootModel, computed_field, field_validator
from pydantic.dataclasses import dataclass

from relet.introspection.pydantic import (
    FIELDS_ATTRIBUTE,
    computed_fields,
    dataclass_config,
    has_validators_or_serializers,
    is_fully_defined,
    is_root_model,
    without_type_arguments,
)

T = TypeVar("T")


class Page(BaseModel, Generic[T]):
    items: list[T]


def test_generic_and_root_models_are_recognized():
    assert without_type_arguments(Page[int]) is Page
    assert is_root_model(RootModel[int])
    assert not is_root_model(Page)


def test_computed_fields_include_inherited_ones_and_their_aliases():
    class Base(BaseModel):
        @computed_field(alias="Total")
        def total(self) -> int:
            return 1

    class Order(Base): ...

    assert {name: field.alias for name, field in computed_fields(Order).items()} == {"total": "Total"}


def test_model_with_a_forward_reference_is_not_fully_defined():
    class Order(BaseModel):
        line: "Line"  # noqa: F821  left undefined on purpose

    assert not is_fully_defined(Order)
    assert is_fully_defined(Page)


def test_dataclass_has_its_fields_and_configuration():
    @dataclass(config={"extra": "forbid"})
    class Line:
        count: int

    assert list(getattr(Line, FIELDS_ATTRIBUTE)) == ["count"]
    assert dataclass_config(Line)["extra"] == "forbid"


def test_validator_is_noticed():
    class SortedPage(Page[int]):
        sort = field_validator("items")(lambda items: sorted(set(items)))

    assert has_validators_or_serializers(SortedPage)
    assert not has_validators_or_serializers(Page)
