"""Describe the JSON structure that a type hint expects, so that plain JSON can be compared with it.

These shapes are used to keep numbers and bytes exact, and to find the fields that another version of the code has added.
"""

from __future__ import annotations

import enum
import typing
from collections.abc import Collection, Mapping
from decimal import Decimal
from pathlib import PurePath
from typing import Any, cast, get_args, get_origin

import msgspec

from relet.codec.class_fields import (
    JsonField,
    JsonPath,
    ModelSettings,
    is_record,
    is_wrapper,
    json_fields,
    model_settings,
    resolve_forward_references,
)
from relet.codec.pydantic_types import AdaptedHint
from relet.codec.type_hints import is_union
from relet.codec.written_number import WrittenNumber
from relet.introspection.pydantic import is_root_model

_MAX_EXACT_FLOAT = 2**53
_MAX_GENERIC_FORMS = 20


class Shape:
    """The JSON structure of one type hint."""

    def __init__(self, kind: type | None = None, rest: Shape | None = None) -> None:
        self.kind = kind
        """The type that the decoded JSON value should have: dict, list, int, float, bool, str or NoneType.

        For hints that are written as JSON strings, it may also be bytes or Decimal. It is None if the type hint is a
        union or any other type.
        """
        self.members: dict[str | int, Shape] = {}
        """The expected JSON structure of each declared member, keyed by field name or, for a tuple, by index."""
        self.rest = rest
        """The expected structure of a container's elements, such as the `T` in `list[T]`.

        It applies to every element that has no entry in `members`. If it is None, such elements are extras.
        """
        self.forbids_extras = False
        """Whether the type refuses an extra key or item, instead of ignoring it."""
        self.key: Shape | None = None
        """If the type hint is a mapping, the expected structure of its keys."""
        self.tags: dict[str | int, Collection[Any]] = {}
        """The allowed values of each discriminator field, which identifies this class within a union."""
        self.cls: Any = None
        """The dataclass, struct, model or enum that the value is decoded into, if any."""
        self.choices: list[Any] = []
        """If the type hint is an enum or a `Literal`, the values that it allows."""
        self.bits: int | None = None
        """If the type hint is an `enum.Flag`, the bits that it allows in any combination."""
        self.alternatives: list[Shape] = []
        """If the type hint is a union, the expected structure of each of its types."""

    @property
    def is_record(self) -> bool:
        """Whether the type is a class with fields, such as a dataclass or a model."""
        return self.cls is not None and self.kind in (dict, list)


def shape_of(hint: Any) -> Shape:
    """Return the JSON structure of a type hint, which may be recursive."""
    return _Builder().shape(hint, {})


def with_whole_numbers(shape: Shape, value: Any) -> Any:
    """Return `value` with `3.0` replaced by `3` wherever the hint asks for an integer.

    JSON has only one kind of number, and programs such as pandas write integers with a decimal point.
    """
    if isinstance(value, WrittenNumber):
        whole = with_whole_numbers(shape, float(value))
        return whole if type(whole) is int and whole == Decimal(value.text) else value
    if shape.alternatives:
        candidates = matching(shape, value)
        if type(value) is float and not candidates:
            candidates = matching(shape, 0)
        return with_whole_numbers(candidates[0], value) if candidates else value
    if shape.kind is int and type(value) is float:
        # Convert only floats that are small enough to be exact. A larger float may already have been rounded.
        return int(value) if value.is_integer() and abs(value) < _MAX_EXACT_FLOAT else value
    if shape.kind is not type(value) or shape.kind not in (dict, list):
        return value
    members = {
        place: with_whole_numbers(shape.members.get(place) or shape.rest or _OTHER, member)
        for place, member in members_of(value)
    }
    return members if shape.kind is dict else list(members.values())


def path_text(path: list[str | int]) -> str:
    """Format keys and indexes as a path such as `order.lines[3].sku`."""
    return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path).removeprefix(".")


def class_name(cls: type) -> str:
    """Return the name that identifies a class across versions of the code. For `Page[int]`, that is "Page"."""
    return cls.__name__.partition("[")[0]


_OTHER = Shape()
"""The `Shape` for types that have no fields to check, such as `UUID` or `Any`."""


def members_of(value: Any) -> typing.Iterable[tuple[str | int, Any]]:
    """Return the members of a JSON object or array, each with its key or index."""
    if isinstance(value, dict):
        return cast("dict[str, Any]", value).items()
    return enumerate(cast("list[Any]", value)) if isinstance(value, list) else ()


def alternatives_of(shape: Shape) -> list[Shape]:
    """Return the members of a union, including those of nested unions. Any other shape is its own only member."""
    return [inner for each in shape.alternatives for inner in alternatives_of(each)] or [shape]


def has_kind(root: Shape, kind: type) -> bool:
    """Return whether any part of a type hint is of this kind."""
    return any(shape.kind is kind for shape in parts_of(root))


def parts_of(root: Shape) -> set[Shape]:
    """Return a shape and all shapes inside it."""
    seen: set[Shape] = set()
    pending = [root]
    while pending:
        if (shape := pending.pop()) not in seen:
            seen.add(shape)
            pending += filter(None, (shape.key, shape.rest, *shape.members.values(), *shape.alternatives))
    return seen


def matching(union: Shape, value: Any) -> list[Shape]:
    """Return the members of a union that `value` could be decoded into."""
    return [shape for shape in alternatives_of(union) if shape.kind is type(value) and _tags_allow(shape, value)]


def container_for(shape: Shape, value: Any) -> Shape | None:
    """Return the type that a JSON object or array is decoded into, or None for any other value.

    Pydantic allows a union of models without a tag. Assume the model that declares the most of the value's fields.
    """
    if type(value) not in (dict, list):
        return None
    places = {place for place, _ in members_of(value)}
    return max(matching(shape, value), key=lambda each: len(each.members.keys() & places), default=None)


def _tags_allow(shape: Shape, value: Any) -> bool:
    if not shape.tags:
        return True
    members = value if shape.kind is dict else dict(members_of(value))
    return all(members[place] in allowed for place, allowed in shape.tags.items() if place in members)


class _Builder:
    """Derives the expected JSON structure (`Shape`) of a type hint, including its nested types."""

    def __init__(self) -> None:
        self._named: dict[tuple[Any, ...], Shape] = {}
        """A cache of the classes and aliases already visited, which prevents endless recursion on recursive types."""
        self._settings: ModelSettings | None = None
        """The pydantic settings that apply to the class being visited. It is None outside of a pydantic model."""

    def shape(self, hint: Any, variables: Mapping[Any, Shape]) -> Shape:
        """Return the expected JSON structure of `hint`. `variables` resolves the enclosing class's type variables."""
        origin = get_origin(hint) or hint
        arguments = get_args(hint)
        if isinstance(hint, typing.TypeVar):
            return variables.get(hint) or self.shape(hint.__bound__, {})
        if is_wrapper(hint) or isinstance(hint, AdaptedHint):
            return self.shape(arguments[0] if arguments else hint.hint, variables)
        if isinstance(hint, typing.NewType):
            return self.shape(hint.__supertype__, variables)
        if origin is typing.Literal:
            return _choice_shape(arguments)
        inner = [self.shape(each, variables) for each in arguments if each is not Ellipsis]
        if is_union(hint):
            union = Shape()
            union.alternatives = inner
            if Any in arguments:  # It keeps the objects and arrays that the other members refuse.
                union.alternatives += [Shape(dict, _OTHER), Shape(list, _OTHER)]
            return union
        if is_record(origin) or type(origin).__name__ == "TypeAliasType":
            return self._named_shape(origin, inner)
        if origin is tuple and (arguments or hint == tuple[()]) and Ellipsis not in arguments:
            fixed = Shape(list)
            fixed.members = dict(enumerate(inner))
            fixed.forbids_extras = True
            return fixed
        return _plain_shape(origin, inner)

    def _named_shape(self, cls: Any, arguments: list[Shape]) -> Shape:
        outer = self._settings
        settings = model_settings(cls, outer)
        key = (cls, settings and (id(settings.generator), settings.reads_names, settings.extra), *arguments)
        if key in self._named:
            return self._named[key]
        # Limit the recursion, because a generic `Tree[T]` with a field `Tree[list[T]]` expands forever.
        if sum(known[0] is cls for known in self._named) >= _MAX_GENERIC_FORMS:
            return _OTHER
        shape = self._named[key] = Shape()
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        resolve_forward_references(cls)
        self._settings = settings
        if not isinstance(cls, type):
            shape.alternatives = [self.shape(cls.__value__, variables)]
        elif is_root_model(cls):
            shape.alternatives = [self.shape(cast("Any", cls).model_fields["root"].annotation, variables)]
        elif issubclass(cls, tuple) and settings is not None:
            # Pydantic reads a named tuple from an object as well as from an array.
            shape.alternatives = [self._fill_record(Shape(kind), cls, variables) for kind in (list, dict)]
        else:
            shape.kind = list if _is_written_as_array(cls) else dict
            self._fill_record(shape, cls, variables)
        self._settings = outer
        return shape

    def _fill_record(self, shape: Shape, cls: Any, variables: Mapping[Any, Shape]) -> Shape:
        """Add the fields of a class to a shape whose `kind` is already set, and return the shape."""
        config = getattr(cls, "__struct_config__", None)
        fields = list(json_fields(cls, self._settings))
        if config is not None and config.tag_field is not None:
            fields.insert(0, JsonField([(config.tag_field,)], cast("Any", typing.Literal)[config.tag]))
        shape.cls = cls
        extra = self._settings and self._settings.extra
        shape.forbids_extras = (
            extra == "forbid" or issubclass(cls, tuple) or (config is not None and config.forbid_unknown_fields)
        )
        nested: list[tuple[JsonPath, Shape]] = []
        for index, field in enumerate(fields):
            member = self.shape(field.hint, variables)
            for path in [(index,)] if shape.kind is list else field.paths:
                place, *below = path
                if below:
                    nested.append((path, member))
                    continue
                shape.members[place] = member
                if get_origin(field.hint) is typing.Literal:
                    shape.tags[place] = member.choices
        # A model that explicitly accepts extra keys is never held back because of one.
        if extra in ("allow", "ignore"):
            shape.rest = _OTHER
        _add_alias_paths(shape, nested)
        return shape


def _is_written_as_array(cls: Any) -> bool:
    return issubclass(cls, tuple) or (issubclass(cls, msgspec.Struct) and cls.__struct_config__.array_like)


def _add_alias_paths(shape: Shape, fields: list[tuple[JsonPath, Shape]]) -> None:
    """Add the objects and arrays that lead to fields with a pydantic `AliasPath`. They may have any other members."""
    for path, member in fields:
        if len(path) == 1:
            shape.members[path[0]] = member
    for place in {path[0] for path, _ in fields} - shape.members.keys():
        inner = [(path[1:], member) for path, member in fields if path[0] == place]
        is_array = any(isinstance(path[0], int) for path, _ in inner)
        shape.members[place] = Shape(list if is_array else dict, _OTHER)
        _add_alias_paths(shape.members[place], inner)


def _choice_shape(choices: typing.Iterable[Any], cls: type | None = None) -> Shape:
    values = [each.value if isinstance(each, enum.Enum) else each for each in choices]
    shape = Shape(int if int in map(type, values) else None)
    if cls is not None and issubclass(cls, str):
        shape.kind = str
    if cls is not None and issubclass(cls, enum.Flag):
        shape.bits = 0
        for value in values:
            shape.bits |= value
    shape.choices = values
    shape.cls = cls
    return shape


def _plain_shape(cls: Any, arguments: list[Shape]) -> Shape:
    if isinstance(cls, enum.EnumType):
        return _choice_shape(cls.__members__.values(), cls)
    if not isinstance(cls, type):
        return _OTHER
    if scalar := next((shape for classes, shape in _SCALARS if issubclass(cls, classes)), None):
        return scalar
    if issubclass(cls, Mapping):
        mapping = Shape(dict, arguments[1] if len(arguments) > 1 else _OTHER)
        mapping.key = arguments[0] if arguments else None
        return mapping
    if issubclass(cls, int | float):
        return _INTEGER if issubclass(cls, int) else _FLOAT
    return Shape(list, arguments[0] if arguments else _OTHER) if issubclass(cls, Collection) else _OTHER


_INTEGER = Shape(int)
_FLOAT = Shape(float)
_SCALARS = (
    ((str, PurePath), Shape(str)),
    ((bytes, bytearray, memoryview), Shape(bytes)),
    ((Decimal,), Shape(Decimal)),
    ((bool,), Shape(bool)),
    ((type(None), msgspec.UnsetType), Shape(type(None))),
)
