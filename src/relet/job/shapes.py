"""Describe the JSON structure that a type hint expects, so that plain JSON can be compared with it.

`unknown_fields.py` and `unknown_choices.py` use these shapes to find what newer code has added to a value.
"""

from __future__ import annotations

import enum
import re
import typing
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from decimal import Decimal
from pathlib import PurePath
from typing import Any, cast, get_args, get_origin

import msgspec

from relet.job.class_fields import (
    AliasSettings,
    JsonField,
    JsonPath,
    alias_settings,
    has_custom_json,
    has_custom_serializer,
    is_record,
    is_wrapper,
    json_fields,
    pydantic_config,
    resolve_forward_references,
)
from relet.job.type_hints import is_model, is_union
from relet.job.written_number import WrittenNumber

_MAX_EXACT_FLOAT = 2**53
_MAX_GENERIC_FORMS = 20
_INTEGER_KEY = re.compile(r"-?[0-9]{1,20}")
_FLOAT_KEY = re.compile(r"-?[0-9]+(\.[0-9]+)?(e[-+]?[0-9]+)?")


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
        self.unread_names: set[str] = set()
        """The Python names of the fields that pydantic reads only under an alias. They are not in `members`."""
        self.has_negative_index = False
        """Whether an index in `members` counts from the end of the array, which a pydantic `AliasPath` allows."""
        self.rest = rest
        """The expected structure of a container's elements, such as the `T` in `list[T]`.

        It applies to every element that has no entry in `members`. None forbids such elements.
        """
        self.key: Shape | None = None
        """If the type hint is a mapping, the expected structure of its keys."""
        self.length: int | None = None
        """If the type hint is a plain tuple of fixed length, that length."""
        self.tags: dict[str | int, Collection[Any]] = {}
        """The allowed values of each discriminator field, which identifies this class within a union."""
        self.required: list[set[str | int]] = []
        """For each field that a JSON object must have, the keys that can supply it."""
        self.cls: Any = None
        """The dataclass, struct, model or enum that the value is decoded into, if any."""
        self.model: Any = None
        """The pydantic model that decodes the value, if any. Unlike `cls`, it is set for a `RootModel` too."""
        self.choices: list[Any] = []
        """If the type hint is an enum or a `Literal`, the values that it allows."""
        self.bits: int | None = None
        """If the type hint is an `enum.Flag`, the bits that it allows in any combination."""
        self.alternatives: list[Shape] = []
        """If the type hint is a union, the expected structure of each of its types."""
        self.rebuild: Callable[[], Shape] | None = None
        """Builds this shape again. It is set if the class's type hints named a class that was not defined yet."""


def shape_of(hint: Any) -> Shape:
    """Return the JSON structure of a type hint, which may be recursive."""
    builder = _Builder(allows_names=False)
    shape = builder.shape(hint, {})
    # If a class cannot read its own aliases, Relet stores all models of a call by their Python names (`DUMP_MODES`).
    # The stored JSON may then have names that another class ignores, and these must not count as new fields.
    return _Builder(allows_names=True).shape(hint, {}) if builder.may_be_stored_by_name else shape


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


def parsed_if_embedded(shape: Shape, value: Any) -> Any:
    """Parse a string that holds JSON, if the type expects an object or array. Return any other value unchanged.

    A pydantic model accepts such a string for a field of the type `pydantic.Json`.
    """
    if type(value) is str and value.lstrip().startswith(("{", "[")):
        kinds = {each.kind for each in alternatives_of(shape)}
        if str not in kinds and (dict in kinds or list in kinds):
            with suppress(msgspec.DecodeError):
                return msgspec.json.decode(value)
    return value


def readings_of_key(key: str) -> list[str | int | float]:
    """Return the values that the key of a JSON object may stand for. JSON writes a numeric key as a string."""
    if _INTEGER_KEY.fullmatch(key):
        return [key, int(key)]
    return [key, float(key)] if _FLOAT_KEY.fullmatch(key) else [key]


def is_checked(shape: Shape, classes: Collection[str] | None) -> bool:
    """Return whether the shape's class has one of these names. None stands for all types."""
    return classes is None or (shape.cls is not None and class_name(shape.cls) in classes)


def declared_members(shape: Shape, value: Any) -> Mapping[str | int, Shape]:
    """Return `shape.members`, with each negative index replaced by the position in `value` that it stands for."""
    if not shape.has_negative_index:
        return shape.members
    return {
        place + len(value) if isinstance(place, int) and place < 0 else place: member
        for place, member in shape.members.items()
    }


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


def possible_types(shape: Shape, value: Any) -> list[Shape]:
    """Return the members of a union that may take `value`.

    Unlike `matching`, this ignores the tag if the union has only one class, because a validator may convert the tag.
    """
    same_kind = [each for each in alternatives_of(shape) if each.kind is type(value)]
    return same_kind if len(same_kind) == 1 else matching(shape, value)


def has_required_fields(shape: Shape, value: Any) -> bool:
    """Return whether a JSON value has every field that the shape's class is known to require."""
    return shape.kind is not dict or all(any(key in value for key in keys) for keys in shape.required)


def _tags_allow(shape: Shape, value: Any) -> bool:
    if not shape.tags:
        return True
    members = value if shape.kind is dict else dict(members_of(value))
    return all(members[place] in allowed for place, allowed in shape.tags.items() if place in members)


class _Builder:
    """Derives the expected JSON structure (`Shape`) of a type hint, including its nested types."""

    def __init__(self, settings: AliasSettings | None = None, *, allows_names: bool) -> None:
        self.may_be_stored_by_name = False
        """Whether one of the classes visited so far may be unable to read the JSON that it writes with aliases."""
        self._allows_names = allows_names
        """Whether to treat the Python name of every field as known, even if pydantic reads only its alias."""
        self._named: dict[tuple[Any, ...], Shape] = {}
        """A cache of the classes and aliases already visited, which prevents endless recursion on recursive types."""
        self._settings = settings
        """The pydantic settings that apply to the class being visited. It is None outside of a pydantic model."""

    def shape(self, hint: Any, variables: Mapping[Any, Shape]) -> Shape:
        """Return the expected JSON structure of `hint`. `variables` resolves the enclosing class's type variables."""
        origin = get_origin(hint) or hint
        arguments = get_args(hint)
        if isinstance(hint, typing.TypeVar):
            return variables.get(hint) or self.shape(hint.__bound__, {})
        if is_wrapper(hint):
            return self.shape(arguments[0], variables)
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
            fixed = Shape(list, _OTHER)
            fixed.members = dict(enumerate(inner))
            fixed.length = len(inner)
            return fixed
        return _plain_shape(origin, inner)

    def _named_shape(self, cls: Any, arguments: list[Shape]) -> Shape:
        outer = self._settings
        settings = alias_settings(cls, outer)
        if settings is not None and self._allows_names:
            settings = settings._replace(reads_names=True)
        key = (cls, settings and (id(settings.generator), settings.reads_names), *arguments)
        if key in self._named:
            return self._named[key]
        # Limit the recursion, because a generic `Tree[T]` with a field `Tree[list[T]]` expands forever.
        if sum(known[0] is cls for known in self._named) >= _MAX_GENERIC_FORMS:
            return _OTHER
        shape = self._named[key] = Shape()
        shape.model = cls if is_model(cls) else None
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        if not resolve_forward_references(cls):
            self.may_be_stored_by_name = True  # The missing class cannot be examined.
            shape.rebuild = lambda: _Builder(outer, allows_names=True)._named_shape(cls, arguments)
        self._settings = settings
        if not isinstance(cls, type):
            shape.alternatives = [self.shape(cls.__value__, variables)]
        elif getattr(cls, "__pydantic_root_model__", False):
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
        shape.unread_names = {field.unread_name for field in fields if field.unread_name}
        self.may_be_stored_by_name |= has_custom_serializer(cls) or any(field.has_unread_alias for field in fields)
        if not has_custom_json(cls):
            shape.required = [{path[0] for path in field.paths} for field in fields if field.is_required]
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
        # If a pydantic model configures `extra`, leave the handling of unknown fields to the model.
        if (pydantic_config(cls) or {}).get("extra") in ("allow", "ignore"):
            shape.rest = _OTHER
        _add_alias_paths(shape, nested, _OTHER if has_custom_json(cls) else shape.rest)
        return shape


def _is_written_as_array(cls: Any) -> bool:
    return issubclass(cls, tuple) or (issubclass(cls, msgspec.Struct) and cls.__struct_config__.array_like)


def _add_alias_paths(shape: Shape, fields: list[tuple[JsonPath, Shape]], rest: Shape | None) -> None:
    """Add the objects and arrays that lead to fields with a pydantic `AliasPath`.

    `rest` applies to the other keys of those objects, and to the items of an array after the last one that is read.
    """
    for path, member in fields:
        if len(path) == 1:
            shape.members[path[0]] = member
    for place in {path[0] for path, _ in fields} - shape.members.keys():
        inner = [(path[1:], member) for path, member in fields if path[0] == place]
        indexes = [path[0] for path, _ in inner if isinstance(path[0], int)]
        container = shape.members[place] = Shape(list if indexes else dict, rest)
        _add_alias_paths(container, inner, rest)
        if min(indexes, default=0) < 0:
            container.has_negative_index = True
            container.rest = _OTHER  # The array may have any length.
            continue
        # The items before one that is read must exist, so they cannot be new.
        for index in range(max(indexes, default=0)):
            container.members.setdefault(index, _OTHER)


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
