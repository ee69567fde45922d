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

from relet.errors import DefinitionError, PayloadError
from relet.job.codec import Codec
from relet.job.newer_code import unknown_in_arguments, unknown_in_result
from tests.job.random_hints import Generator, plain_class
from tests.job.test_exact_values import taking

Fields = dict[str, Any]
CAMEL_CASE = pydantic.ConfigDict(alias_generator=to_camel, populate_by_name=True)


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
    result = new.encode_result(value)

    assert new.decode_args(arguments) == ((value,), {})
    assert not unknown_in_result(new, result, "the result")
    with pytest.raises(PayloadError):
        old.decode_args(arguments)
    assert unknown_in_arguments(old, arguments)
    assert unknown_in_result(old, result, "the result")


def codec_for(hint: Any, seed: int) -> Codec:
    def plain(value: Any) -> None: ...
    def positional(*value: Any) -> None: ...
    def named(**value: Any) -> None: ...

    task = (plain, positional, named)[seed % 3]
    task.__annotations__ = {"value": hint}
    return Codec.for_function(task, task="shop.task")


def old_codec_and_new_arguments(seed: int) -> tuple[Codec, str] | None:
    """Return None if the random hint is not supported, or if its value does not survive a JSON round trip."""
    depth = 1 + seed // 3 % 3
    try:
        old = codec_for(Generator(seed, is_new=False).build(depth)[0], seed)
        hint, value = Generator(seed, is_new=True).build(depth)
        new = codec_for(hint, seed)
    except (DefinitionError, TypeError, pydantic.ValidationError, pydantic.PydanticUserError):
        return None
    try:
        arguments = new.encode_args((), {"name": value}) if seed % 3 == 2 else new.encode_args((value,), {})
    except PayloadError as error:
        if "no such field" in str(error):
            raise
        return None
    new.decode_args(arguments)
    return old, arguments


@pytest.mark.parametrize("first_seed", range(0, 240, 20))
def test_old_code_leaves_a_random_addition_to_newer_code(first_seed: int) -> None:
    cases = {seed: case for seed in range(first_seed, first_seed + 20) if (case := old_codec_and_new_arguments(seed))}
    assert len(cases) >= 10
    for seed, (old, arguments) in cases.items():
        with pytest.raises(PayloadError):
            old.decode_args(arguments)
        assert unknown_in_arguments(old, arguments), seed
