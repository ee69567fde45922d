"""Explain a missing or mistyped input field in the words of a form, based on the field's declared type."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import inspect

from relet.operations.operation import Input

NOT_VALID = "this value is not valid."


def field_advice(input_type: type[Input], values: Mapping[str, Any], location: str) -> tuple[str, str]:
    """Return the field to correct, and how. `location` is the mistyped field, or empty if no field is mistyped."""
    struct = inspect.type_info(input_type)
    assert isinstance(struct, inspect.StructType)
    for field in struct.fields:
        if field.name == location:
            return field.name, _type_advice(field.type, values.get(field.name))
        if not location and field.required and field.name not in values:
            return field.name, "tick at least one event." if field.name == "events" else "fill in this field."
    return location, NOT_VALID


def _type_advice(declared: inspect.Type, value: object) -> str:
    match declared:
        case inspect.Metadata(type=inner) | inspect.UnionType(types=(inner, inspect.NoneType())):
            return _type_advice(inner, value)
        case inspect.StrType(max_length=int(longest)) if isinstance(value, str) and len(value) > longest:
            return f"enter at most {longest:,} characters."
        case inspect.IntType():
            return "enter a whole number."
        case _:
            return NOT_VALID
