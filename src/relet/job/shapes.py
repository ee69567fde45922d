"""Compare plain JSON with the structure that a type hint describes.

When msgspec and pydantic decode JSON, they silently drop fields that the target class does not declare. A worker with
older code would then run a job with part of its arguments missing. `find_unknown_field` detects such fields.
`find_unknown_choice` detects a value that newer code may have added to an enum or a `Literal`.
"""

from __future__ import annotations

import enum
import typing
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from decimal import Decimal
from pathlib import PurePath
from typing import Any, cast, get_args, get_origin

import msgspec

from relet.job.class_fields import (
    JsonField,
    JsonPath,
    has_custom_json,
    is_record,
    is_wrapper,
    json_fields,
    pydantic_config,
    resolve_forward_references,
)
from relet.job.payload import DUMP_MODES
from relet.job.roundtrip import equal
from relet.job.type_hints import decode_hook, is_model, is_union
from relet.job.written_number import WrittenNumber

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

        It applies to every element that has no entry in `members`. None forbids such elements.
        """
        self.length: int | None = None
        """If the type hint is a plain tuple of fixed length, that length."""
        self.tags: dict[str | int, Collection[Any]] = {}
        """The allowed values of each discriminator field, which identifies this class within a union."""
        self.required: list[set[str | int]] = []
        """For each field that a JSON object must have, the keys that can supply it."""
        self.cls: Any = None
        """The dataclass, struct, model or enum that the value is decoded into, if any."""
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
    return _Builder().shape(hint, {})


def find_unknown_field(shape: Shape, value: Any, classes: Collection[str] | None = None) -> list[str | int] | None:
    """Return the path to the first field in `value` that the expected type does not declare, or None.

    If `classes` is given, only the classes with these names are checked.
    """
    if (rebuild := shape.rebuild) is not None and value is not None:
        # Decoding this value needs the missing class, so it should exist by now.
        vars(shape).update(vars(rebuild()), rebuild=None)
    if shape.alternatives:
        return _find_unknown_in_union(shape, value, classes)
    if shape.kind is not type(value):
        return None
    for place, member in members_of(value):
        inner = shape.members.get(place, shape.rest)
        if inner is None:
            if _is_checked(shape, classes) and not _class_handles(shape.cls, value, place):
                return [place]
        elif type(member) in (dict, list) and (path := find_unknown_field(inner, member, classes)):
            return [place, *path]
    return None


def _find_unknown_in_union(union: Shape, value: Any, classes: Collection[str] | None) -> list[str | int] | None:
    found = {each: find_unknown_field(each, value, classes) for each in matching(union, value)}
    # Pydantic allows a union of classes without a tag. A class that refuses the value cannot keep its fields.
    if any(found.values()) and not all(found.values()):
        found = {
            each: path for each, path in found.items() if not any(keys.isdisjoint(value) for keys in each.required)
        }
    if any(found.values()) and not all(found.values()):
        found = {each: path for each, path in found.items() if not _is_refused_by_model(each.cls, value)}
    paths = list(found.values())
    return max(filter(None, paths), key=len) if paths and all(paths) else None


def _is_refused_by_model(cls: Any, value: Any) -> bool:
    try:
        if is_model(cls):
            decode_hook(cls, value)
    except Exception:  # noqa: BLE001  the user's validators may raise anything
        return True
    return False


def find_unknown_choice(shape: Shape, value: Any, classes: Collection[str] | None = None) -> list[str | int] | None:
    """Return the path to the first value that its enum or `Literal` does not list, or None.

    An extra item in a tuple of fixed length counts as such a value too.

    A value of the wrong JSON type, such as a number among strings, is invalid and not merely unknown. If `classes` is
    given, only the enums with these names, and the members of the classes with these names, are checked.

    Call this only after decoding has failed, because a type may accept more values than it lists.
    """
    options = alternatives_of(shape)
    if type(value) not in (dict, list):
        listing = [each for each in options if type(value) in map(type, each.choices)]
        is_unknown = not any(_allows(each, value) for each in listing)
        return [] if is_unknown and any(_is_checked(each, classes) for each in listing) else None
    # If no class in a union matches, the unknown value may be the tag that selects the class.
    for each in matching(shape, value) or [each for each in options if each.kind is type(value)]:
        inner_classes = None if _is_checked(each, classes) else classes
        if each.length is not None and len(value) > each.length and inner_classes is None:
            return [each.length]
        for place, member in members_of(value):
            inner = each.members.get(place) or each.rest or _OTHER
            if (path := find_unknown_choice(inner, member, inner_classes)) is not None:
                return [place, *path]
    return None


def _allows(shape: Shape, value: Any) -> bool:
    if shape.bits is None or type(value) is not int:
        return value in shape.choices
    return value < 0 or not value & ~shape.bits  # A negative number stands for all bits except some.


def strips_bits(shape: Shape) -> bool:
    """Return whether the type is an `enum.Flag` that drops unknown bits, although its author did not ask for that.

    That is the default in the first releases of Python 3.11. In later releases, such a flag raises an error.
    """
    return shape.bits is not None and shape.cls._boundary_ is cast("Any", enum.Flag)._boundary_ is enum.CONFORM


def find_stripped_bits(shape: Shape, value: Any) -> list[str | int] | None:
    """Return the path to the first flag that would lose a bit when it is decoded, or None."""
    found: list[list[str | int] | None] = []
    for each in matching(shape, value):
        if strips_bits(each):
            found.append(None if _allows(each, value) else [])
            continue
        paths = (
            [place, *path]
            for place, member in members_of(value)
            if (path := find_stripped_bits(each.members.get(place) or each.rest or _OTHER, member)) is not None
        )
        found.append(next(paths, None))
    return found[0] if found and None not in found else None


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


def _is_checked(shape: Shape, classes: Collection[str] | None) -> bool:
    return classes is None or (shape.cls is not None and class_name(shape.cls) in classes)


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
            pending += filter(None, (shape.rest, *shape.members.values(), *shape.alternatives))
    return seen


def matching(union: Shape, value: Any) -> list[Shape]:
    """Return the members of a union that `value` could be decoded into."""
    members = dict(members_of(value))
    return [
        shape
        for shape in alternatives_of(union)
        if shape.kind is type(value)
        and all(members[place] in allowed for place, allowed in shape.tags.items() if place in members)
    ]


def _class_handles(cls: Any, value: Any, key: str | int) -> bool:
    """Return whether the user's class accepts the JSON field `key` even though it does not declare that field.

    For example, a custom validator may read the field, or a custom serializer may write it.
    """
    with suppress(Exception):  # If the user's validator raises, assume that the class does not accept the field.
        # For an attrs class, msgspec also encodes attributes that are not declared as fields.
        if hasattr(cls, "__attrs_attrs__"):
            declared = getattr(cls, str(key), None)
            if isinstance(declared, property) or callable(declared):  # These are never encoded.
                return False
            return hasattr(cls, str(key)) or hasattr(msgspec.convert(value, cls, dec_hook=decode_hook), str(key))
        if is_model(cls):
            return _model_handles(cls, value, key)
    return False


def _model_handles(cls: Any, value: dict[str, Any], key: str | int) -> bool:
    """Return whether a pydantic model uses the JSON field `key`, although it does not declare that field.

    A custom serializer may write the field, or a validator may read it.
    """
    model = decode_hook(cls, value)
    if any(key in model.model_dump(mode="json", **options) for options in DUMP_MODES):
        return True
    try:
        without = decode_hook(cls, {name: member for name, member in value.items() if name != key})
    except ValueError:
        return True
    return not equal(model.model_dump(exclude_unset=True), without.model_dump(exclude_unset=True))


class _Builder:
    """Derives the expected JSON structure (`Shape`) of a type hint, including its nested types."""

    def __init__(self) -> None:
        self._named: dict[tuple[Any, ...], Shape] = {}
        """A cache of the classes and aliases already visited, which prevents endless recursion on recursive types."""
        self._alias_generator: Any = None
        """The `alias_generator` of the nearest enclosing class that has pydantic settings."""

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
            return union
        if is_record(origin) or type(origin).__name__ == "TypeAliasType":
            return self._named_shape(origin, inner)
        if origin is tuple and arguments and Ellipsis not in arguments:
            fixed = Shape(list, _OTHER)
            fixed.members = dict(enumerate(inner))
            fixed.length = len(inner)
            return fixed
        return _plain_shape(origin, inner)

    def _named_shape(self, cls: Any, arguments: list[Shape]) -> Shape:
        outer = self._alias_generator
        config = pydantic_config(cls)
        generator = outer if config is None else config.get("alias_generator")
        key = (cls, id(generator), *arguments)
        if key in self._named:
            return self._named[key]
        # Limit the recursion, because a generic `Tree[T]` with a field `Tree[list[T]]` expands forever.
        if sum(known[0] is cls for known in self._named) >= _MAX_GENERIC_FORMS:
            return _OTHER
        shape = self._named[key] = Shape()
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        if not resolve_forward_references(cls):
            shape.rebuild = lambda: _Builder()._named_shape(cls, arguments)
        self._alias_generator = generator
        if not isinstance(cls, type):
            shape.alternatives = [self.shape(cls.__value__, variables)]
        elif getattr(cls, "__pydantic_root_model__", False):
            shape.alternatives = [self.shape(cast("Any", cls).model_fields["root"].annotation, variables)]
        else:
            self._fill_record(shape, cls, variables)
        self._alias_generator = outer
        return shape

    def _fill_record(self, shape: Shape, cls: Any, variables: Mapping[Any, Shape]) -> None:
        config = getattr(cls, "__struct_config__", None)
        fields = list(json_fields(cls, self._alias_generator))
        if config is not None and config.tag_field is not None:
            fields.insert(0, JsonField([(config.tag_field,)], cast("Any", typing.Literal)[config.tag]))
        is_array = issubclass(cls, tuple) or (config is not None and config.array_like)
        shape.cls = cls
        shape.kind = list if is_array else dict
        if not has_custom_json(cls):
            shape.required = [{path[0] for path in field.paths} for field in fields if field.is_required]
        nested: list[tuple[JsonPath, Shape]] = []
        for index, field in enumerate(fields):
            member = self.shape(field.hint, variables)
            for path in [(index,)] if is_array else field.paths:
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


def _add_alias_paths(shape: Shape, fields: list[tuple[JsonPath, Shape]], rest: Shape | None) -> None:
    """Add the objects and arrays that lead to fields with a pydantic `AliasPath`.

    `rest` applies to the other keys of those objects. The other items of an array are always allowed.
    """
    for path, member in fields:
        if len(path) == 1:
            shape.members[path[0]] = member
    for place in {path[0] for path, _ in fields} - shape.members.keys():
        inner = [(path[1:], member) for path, member in fields if path[0] == place]
        is_array = isinstance(inner[0][0][0], int)
        shape.members[place] = Shape(list, _OTHER) if is_array else Shape(dict, rest)
        _add_alias_paths(shape.members[place], inner, rest)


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
        return Shape(dict, arguments[1] if len(arguments) > 1 else _OTHER)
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
