"""Generate an old and a new version of a random type hint, and a value of the new version."""

import collections
import dataclasses
import enum
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar

import attrs
import msgspec
import pydantic
from pydantic.alias_generators import to_camel
from typing_extensions import TypeAliasType, TypedDict

ADDED = 987654
"""The value of whatever the new version has added."""

T = TypeVar("T")
Fields = dict[str, Any]
Typed = tuple[Any, Any]
"""A type hint and a value of that type."""


def untyped(anything: Any) -> Any:
    """Hide from the type checker that a type is built at run time."""
    return anything


def plain_class(fields: Fields, *bases: type, **members: Any) -> Any:
    return type("Record", bases, {"__annotations__": fields, "__module__": __name__, **members})


def model(fields: Fields, **members: Any) -> Any:
    return plain_class(fields, pydantic.BaseModel, **members)


def aliased_model(fields: Fields) -> Any:
    aliases = {name: pydantic.Field(alias=name.upper()) for name in fields}
    return model(fields, model_config={"populate_by_name": True}, **aliases)


def validated_model(mode: Any) -> Callable[[Fields], Any]:
    def before(_cls: Any, data: Any) -> Any:
        return data

    def wrap(_cls: Any, data: Any, handler: Any) -> Any:
        return handler(data)

    def after(self: Any) -> Any:
        return self

    checks: Fields = {"before": classmethod(before), "wrap": classmethod(wrap), "after": after}
    return lambda fields: model(fields, check=untyped(pydantic.model_validator)(mode=mode)(checks[mode]))


class Box(pydantic.BaseModel, Generic[T]):
    content: T


@dataclasses.dataclass
class PlainBox(Generic[T]):
    content: T


MODELS: list[Callable[[Fields], Any]] = [
    model,
    aliased_model,
    *map(validated_model, ("before", "wrap", "after")),
    lambda fields: model(fields, model_config={"extra": "forbid"}),
    lambda fields: model(fields, model_config={"frozen": True}),
    lambda fields: model(fields, model_config={"alias_generator": to_camel, "populate_by_name": True}),
    lambda fields: model(fields, total=untyped(pydantic.computed_field)(property(lambda _: 1), return_type=int)),
]
TAGGABLE: list[Callable[[Fields], Any]] = [
    lambda fields: dataclasses.dataclass(plain_class(fields), frozen=True),
    lambda fields: pydantic.dataclasses.dataclass(plain_class(fields)),
    lambda fields: untyped(TypedDict)("Record", fields),
    lambda fields: untyped(TypedDict)("Record", fields, total=False),
]
CLASSES: list[Callable[[Fields], Any]] = [*TAGGABLE, lambda fields: untyped(NamedTuple)("Record", fields.items())]
MSGSPEC_CLASSES: list[Callable[[Fields], Any]] = [
    lambda fields: attrs.define(plain_class(fields)),
    lambda fields: msgspec.defstruct("Record", list(fields.items()), rename="camel", forbid_unknown_fields=True),
    lambda fields: msgspec.defstruct("Record", list(fields.items()), array_like=True),
]
CONTAINERS: list[Callable[[Any, Any], Typed]] = [
    lambda hint, value: (list[hint], [value]),
    lambda hint, value: (Sequence[hint], [value]),
    lambda hint, value: (frozenset[hint], frozenset([value])),
    lambda hint, value: (tuple[hint, ...], (value,)),
    lambda hint, value: (tuple[int, hint], (1, value)),
    lambda hint, value: (Mapping[str, hint], {"key": value}),
    lambda hint, value: (dict[int, hint], {1: value}),
    lambda hint, value: (hint | None, value),
    lambda hint, value: (hint | bool, value),
    lambda hint, value: (untyped(TypeAliasType)("Alias", hint), value),
    lambda hint, value: (PlainBox[hint], PlainBox(value)),
]
PYDANTIC_CONTAINERS: list[Callable[[Any, Any], Typed]] = [
    lambda hint, value: (collections.deque[hint], collections.deque([value])),
    lambda hint, value: (collections.OrderedDict[str, hint], collections.OrderedDict[str, Any](key=value)),
    lambda hint, value: (collections.defaultdict[str, list[hint]], collections.defaultdict(list, key=[value])),
    lambda hint, value: (Annotated[hint, pydantic.AfterValidator(lambda same: same)], value),
    lambda hint, value: (Annotated[hint, pydantic.BeforeValidator(lambda same: same)], value),
    lambda hint, value: (hint | list[hint], [value]),
]


class Generator:
    """Builds a type hint. Two generators with the same seed differ in one addition, if one of them has `is_new`."""

    def __init__(self, seed: int, *, is_new: bool) -> None:
        self._rng = random.Random(seed)
        self._is_new = is_new

    def build(self, depth: int, *, in_model: bool = False) -> Typed:
        """Return a hint in which the addition is nested `depth` levels deep, and a value."""
        if not depth:
            return self._addition(in_model)
        kinds = [self._container, self._record, self._model, self._model_container]
        return self._rng.choice(kinds + [self._union] * (3 if in_model else 1))(depth - 1, in_model)

    def _container(self, depth: int, in_model: bool) -> Typed:
        container = self._rng.choice(CONTAINERS + (PYDANTIC_CONTAINERS if in_model else []))
        return container(*self.build(depth, in_model=in_model))

    def _model_container(self, depth: int, _in_model: bool) -> Typed:
        generic: Any = self._rng.choice([pydantic.RootModel, Box])
        hint, value = self.build(depth, in_model=True)
        return generic[hint], generic[hint](**dict.fromkeys(generic.model_fields, value))

    def _record(self, depth: int, in_model: bool) -> Typed:
        factory = self._rng.choice(CLASSES + ([] if in_model else MSGSPEC_CLASSES))
        hint, value = self.build(depth, in_model=in_model)
        cls = factory({"old_field": hint})
        return cls, cls(old_field=value)

    def _model(self, depth: int, _in_model: bool) -> Typed:
        factory = self._rng.choice(MODELS)
        hint, value = self.build(depth, in_model=True)
        cls = factory({"old_field": hint})
        return cls, cls(old_field=value)

    def _union(self, depth: int, in_model: bool) -> Typed:
        hint, value = self.build(depth, in_model=in_model)
        return self._two_classes({"old_field": hint}, {"old_field": value}, in_model)

    def _two_classes(self, fields: Fields, values: Fields, in_model: bool, *, is_added: bool = False) -> Typed:
        """Return a union of a class with these fields and another class. With `is_added`, only the other is old."""
        rng = self._rng
        other_fields = rng.choice(
            [{"other": int}, {"old_field": str}, {"old_field": str, "new_field": int}, {"old_field": Literal["x"]}]
        )
        style = rng.choice(["untagged", "untagged", "literal", "discriminated", "enum"]) if in_model else "struct"
        if style == "struct":
            array_like = rng.random() < 0.3
            own = msgspec.defstruct("Own", list(fields.items()), tag=True, array_like=array_like)
            other = msgspec.defstruct("Other", list(other_fields.items()), tag=True, array_like=array_like)
        else:
            if style != "untagged":
                tags: Any = untyped(enum.StrEnum)("Kind", "own other") if style == "enum" else ["own", "other"]
                own_tag, other_tag = tags
                fields = {"kind": untyped(Literal)[own_tag]} | fields
                other_fields = {"kind": untyped(Literal)[other_tag]} | other_fields
                values = values | {"kind": own_tag}
            own = rng.choice(MODELS + TAGGABLE)(fields)
            other = rng.choice(MODELS + TAGGABLE)(other_fields)
        union = rng.choice([own | other, other | own])
        if style == "discriminated":
            union = Annotated[union, pydantic.Field(discriminator="kind")]
        return other if is_added and not self._is_new else union, own(**values)

    def _addition(self, in_model: bool) -> Typed:
        rng = self._rng
        added = {"new_field": ADDED} if self._is_new else {}
        fields = dict.fromkeys(["old_field", *added], int)
        kind = rng.choice(["field", "field", "field in union", "class", "choice"])
        if kind == "field":
            cls = rng.choice(CLASSES + MODELS + ([] if in_model else MSGSPEC_CLASSES))(fields)
            return cls, cls(old_field=1, **added)
        if kind == "field in union":
            return self._two_classes(fields, {"old_field": 1} | added, in_model)
        if kind == "class":
            return self._two_classes({"added_field": int}, {"added_field": ADDED}, in_model, is_added=True)
        listed = rng.choice([[1, ADDED], ["old", f"new{ADDED}"]])[: 2 if self._is_new else 1]
        members = untyped(enum.Enum)("Choice", {f"name_{each}": each for each in listed})
        hint, value = rng.choice([(members, members(listed[-1])), (untyped(Literal)[tuple(listed)], listed[-1])])
        return rng.choice([(hint, value), (dict[hint, int], {value: 1})])
