"""A field that is added at any depth of a random type hint is noticed by the old code, and only by the old code."""

import dataclasses
import random
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, NewType, Optional

import attrs
import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_arguments
from tests.codec.test_exact_values import taking

Fields = dict[str, Any]
CAMEL_CASE = pydantic.ConfigDict(alias_generator=to_camel, populate_by_name=True)


def plain_class(fields: Fields, *bases: type, **attributes: Any) -> Any:
    return type("Record", bases, {"__annotations__": fields, "__module__": __name__, **attributes})


def functional(factory: Any, fields: Any) -> Any:
    return factory("Record", fields)


CLASSES: list[Callable[[Fields], Any]] = [
    lambda fields: dataclasses.dataclass(plain_class(fields)),
    lambda fields: dataclasses.dataclass(plain_class(fields), slots=True),
    lambda fields: functional(TypedDict, fields),
    lambda fields: functional(NamedTuple, fields.items()),
    lambda fields: plain_class(fields, pydantic.BaseModel),
    lambda fields: plain_class(fields, pydantic.BaseModel, model_config=CAMEL_CASE),
]
OUTERMOST_CLASSES: list[Callable[[Fields], Any]] = [  # Pydantic does not allow these inside a model.
    lambda fields: attrs.define(plain_class(fields)),
    lambda fields: msgspec.defstruct("Record", list(fields.items()), rename="camel", tag=True),
    lambda fields: msgspec.defstruct("Record", list(fields.items()), array_like=True),
]
CONTAINERS: list[Callable[[Any, Any], tuple[Any, Any]]] = [
    lambda hint, value: (hint, value),
    lambda hint, value: (list[hint], [value]),
    lambda hint, value: (dict[str, hint], {"key": value}),
    lambda hint, value: (tuple[int, hint], (1, value)),
    lambda hint, value: (Optional[hint], value),  # noqa: UP045  the union is built at run time
    lambda hint, value: (Annotated[hint, "note"], value),
    lambda hint, value: (functional(NewType, hint), value),
]


def random_hint_and_value(seed: int, *, is_new: bool) -> tuple[Any, Any]:
    """Nest a few classes and containers. With `is_new`, one of the classes has another field."""
    rng = random.Random(seed)
    factories = [*rng.choices(CLASSES, k=2), rng.choice(CLASSES + OUTERMOST_CLASSES)]
    changed = rng.randrange(len(factories))
    hint: Any = int
    value: Any = 1
    for depth, factory in enumerate(factories):
        added = ["new_field"] if is_new and depth == changed else []
        cls = factory({"old_field": hint} | dict.fromkeys(added, int))
        hint, value = rng.choice(CONTAINERS)(cls, cls(old_field=value, **dict.fromkeys(added, 1)))
    return hint, value


@pytest.mark.parametrize("seed", range(40))
def test_only_old_code_reports_a_field_that_was_added_at_a_random_depth(seed: int) -> None:
    old = taking(random_hint_and_value(seed, is_new=False)[0])
    hint, value = random_hint_and_value(seed, is_new=True)
    new = taking(hint)
    arguments = new.encode_args((value,), {})

    assert new.decode_args(arguments) == ((value,), {})
    assert not new.ignored_fields(arguments)
    assert new.fingerprint == taking(random_hint_and_value(seed, is_new=True)[0]).fingerprint != old.fingerprint
    try:
        old.decode_args(arguments)
    except PayloadError:
        assert unknown_in_arguments(old, arguments)
    else:
        assert old.ignored_fields(arguments)
