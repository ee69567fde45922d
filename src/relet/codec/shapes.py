"""Describe the JSON structure that a type hint expects, so that plain JSON can be compared with it.

These shapes are used to keep numbers and bytes exact, and to find the fields that another version of the code has added.

Fields and their hints are read from dataclasses, structs, attrs classes, TypedDicts, named tuples and pydantic models.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import sys
import typing
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from pathlib import PurePath
from typing import Any, NamedTuple, cast, get_args, get_origin

import msgspec

from relet.codec.payload import WrittenNumber
from relet.codec.pydantic_types import AdaptedHint, is_model
from relet.codec.type_hints import is_union
from relet.introspection.pydantic import (
    FIELDS_ATTRIBUTE,
    computed_fields,
    dataclass_config,
    is_fully_defined,
    is_root_model,
)

_MAX_EXACT_FLOAT = 2**53
_MAX_GENERIC_FORMS = 20

JsonPath = tuple[str | int, ...]


class Shape:
    """The JSON structure of one type hint."""

    def __init__(self, kind: type | None = None, rest: Shape | None = None) -> None:
        self.kind = kind
        """The type that the decoded JSON value should have: dict, list, int, float, bool, str or NoneType.

        For hints that are written as JSON strings, it may also be bytes or Decimal. It is None if the type hint is a
        union or any other type.
        """
        self.members: dict[str | int, Shape] = {}
        """The shape of each declared member, by field name or, for a tuple, by index."""
        self.fields: list[list[str | int]] = []
        """For a class, the keys or indexes under which each of its fields may be stored."""
        self.rest = rest
        """The shape of all elements that are not in `members`, as for `list[T]`. If it is None, they are extras."""
        self.forbids_extras = False
        """Whether the type refuses an extra key or item, instead of ignoring it."""
        self.key: Shape | None = None
        """If the type hint is a mapping, the shape of its keys."""
        self.tags: dict[str | int, Collection[Any]] = {}
        """The allowed values of each discriminator field, which identifies this class within a union."""
        self.cls: Any = None
        """The dataclass, struct, model or enum that the value is decoded into, if any."""
        self.choices: list[Any] = []
        """If the type hint is an enum or a `Literal`, the values that it allows."""
        self.bits: int | None = None
        """If the type hint is an `enum.Flag`, the bits that it allows in any combination."""
        self.alternatives: list[Shape] = []
        """If the type hint is a union, the shape of each of its types."""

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
    def __init__(self) -> None:
        self._named: dict[tuple[Any, ...], Shape] = {}
        """A cache of the classes and aliases already visited, which prevents endless recursion on recursive types."""
        self._settings: ModelSettings | None = None
        """The pydantic settings that apply to the class being visited. It is None outside of a pydantic model."""

    def shape(self, hint: Any, variables: Mapping[Any, Shape]) -> Shape:
        """Return the shape of `hint`. `variables` resolves the enclosing class's type variables."""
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
            paths = [(index,)] if shape.kind is list else field.paths
            shape.fields.append([path[0] for path in paths])
            for path in paths:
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


# ── The fields of classes ──


_WRAPPERS = ("Annotated", "Final", "Required", "NotRequired", "ReadOnly")


class JsonField(NamedTuple):
    """A field of a class, as it appears in JSON."""

    paths: list[JsonPath]
    """The places where the value may be. Each is a single key, unless the field has a pydantic `AliasPath`."""
    hint: Any


class ModelSettings(NamedTuple):
    """The pydantic settings that decide which keys a class reads."""

    generator: Any
    reads_names: bool
    """Whether a field that has an alias is also read under its Python name."""
    extra: str | None


class _Aliases(NamedTuple):
    """The aliases under which pydantic reads and writes a field. None stands for the field's Python name."""

    read: Any
    written: Any


def is_record(cls: Any) -> bool:
    """Return whether `cls` is a class with declared fields."""
    marks = ("__struct_fields__", "__dataclass_fields__", "__attrs_attrs__", "__required_keys__", "_field_defaults")
    return isinstance(cls, type) and (is_model(cls) or any(hasattr(cls, mark) for mark in marks))


def is_wrapper(hint: Any) -> bool:
    """Return whether a type hint only qualifies its first argument, as `Annotated[int, …]` and `Final[int]` do."""
    origin = get_origin(hint)
    return origin is typing.Annotated or (not isinstance(origin, type) and getattr(origin, "__name__", "") in _WRAPPERS)


def resolve_forward_references(cls: Any) -> None:
    """Complete a pydantic class whose type hints name a class that was defined later.

    Pydantic does this only when it first validates a value. In a worker, that is after the shape has been built.
    """
    if is_fully_defined(cls):
        return
    # A class that cannot be built must fail only the jobs that use it. Pydantic raises the error again for those.
    with suppress(Exception):
        if is_model(cls):
            cls.model_rebuild(raise_errors=False)
        else:
            sys.modules["pydantic.dataclasses"].rebuild_dataclass(cls, raise_errors=False)


def _pydantic_config(cls: Any) -> dict[str, Any] | None:
    """Return the pydantic settings of a class, or None if it has none of its own."""
    config = cls.model_config if is_model(cls) else dataclass_config(cls)
    return cast("dict[str, Any]", config) if isinstance(config, dict) else None


def model_settings(cls: Any, outer: ModelSettings | None) -> ModelSettings | None:
    """Return the settings with which pydantic decodes a class, or None if msgspec decodes it.

    `outer` is the result for the enclosing class. Pydantic decodes its models and everything inside them, and a class
    without settings of its own inherits them. Outside of a model, msgspec decodes even a pydantic dataclass.
    """
    config = _pydantic_config(cls)
    if config is None or (outer is None and not is_model(cls)):
        return outer
    by_name = config.get("populate_by_name") or config.get("validate_by_name")
    reads_names = bool(by_name) or config.get("validate_by_alias") is False
    return ModelSettings(config.get("alias_generator"), reads_names, config.get("extra"))


def json_fields(cls: Any, settings: ModelSettings | None) -> Iterator[JsonField]:
    """Yield the fields of a dataclass, struct or model in their order.

    Inside a pydantic model, a plain dataclass or TypedDict has aliases too. They come from `pydantic.Field`, or from
    the model's `alias_generator`.
    """
    pydantic_fields = cls.model_fields if is_model(cls) else getattr(cls, FIELDS_ATTRIBUTE, None)
    if pydantic_fields is not None:
        for name, field in pydantic_fields.items():
            # With pydantic 2.10, a model's fields include their generated aliases, but a dataclass's fields do not.
            aliases = [_declared_aliases(field)] if is_model(cls) else _possible_aliases(name, [field], settings)
            yield _json_field(name, field.annotation, aliases, settings)
        for name, computed in computed_fields(cls).items() if is_model(cls) else ():
            yield JsonField([(computed.alias or name,)], Any)
        return
    hints = _field_hints(cls)
    if issubclass(cls, msgspec.Struct):
        names = zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True)
        yield from (JsonField([(key,)], _unwrap(hints.get(name, Any))[0]) for name, key in names)
        return
    attrs_names = [field.name for field in getattr(cls, "__attrs_attrs__", ())]
    for name in getattr(cls, "__dataclass_fields__", None) or attrs_names or getattr(cls, "_fields", None) or hints:
        hint, metadata = _unwrap(hints.get(name, Any))
        # A dataclass lists its class variables among its fields, but does not read them from JSON.
        if (get_origin(hint) or hint) is typing.ClassVar:
            continue
        declared = getattr(cls, "__dataclass_fields__", {}).get(name)
        infos = [each for each in (*metadata, declared and declared.default) if hasattr(each, "validation_alias")]
        yield _json_field(name, hint, _possible_aliases(name, infos, settings), settings)


def _json_field(name: str, hint: Any, aliases: list[_Aliases], settings: ModelSettings | None) -> JsonField:
    """Describe a field that may have aliases.

    Its paths include the keys that the class writes but does not read, because the class's own JSON contains them.
    """
    own_name: JsonPath = (name,)
    if settings is None:
        return JsonField([own_name], hint)
    read = _paths([each.read for each in aliases])
    if settings.reads_names or not read:
        read.append(own_name)
    written = _paths([each.written for each in aliases]) or [own_name]
    return JsonField(list(dict.fromkeys(read + written)), hint)


def _unwrap(hint: Any) -> tuple[Any, list[Any]]:
    """Return a type hint without wrappers such as `Annotated` and `NotRequired`, and the metadata that they held."""
    metadata: list[Any] = []
    if isinstance(hint, dataclasses.InitVar):
        hint = cast("Any", hint).type
    while is_wrapper(hint):
        hint, *more = get_args(hint)
        metadata += more
    return hint, metadata


def _possible_aliases(name: str, infos: list[Any], settings: ModelSettings | None) -> list[_Aliases]:
    """Return the aliases from a field's `pydantic.Field` objects, and the generated ones unless they are overridden."""
    if settings is None or settings.generator is None:
        return [_declared_aliases(each) for each in infos]
    # With `alias_priority=1`, the generator overrides the field's own aliases.
    declared = [_declared_aliases(each) for each in infos if each.alias_priority != 1]
    if any(each.read and each.written for each in declared):
        return declared
    if hasattr(settings.generator, "generate_aliases"):
        alias, read, written = settings.generator.generate_aliases(name)
        return [*declared, _Aliases(read or alias, written or alias)]
    alias = settings.generator(name)
    return [*declared, _Aliases(alias, alias)]


def _declared_aliases(field: Any) -> _Aliases:
    return _Aliases(field.validation_alias or field.alias, field.serialization_alias or field.alias)


def _paths(aliases: list[Any]) -> list[JsonPath]:
    """Convert pydantic's aliases, each a string, an `AliasPath`, an `AliasChoices` or None, to distinct paths."""
    choices = [choice for alias in aliases if alias is not None for choice in getattr(alias, "choices", [alias])]
    return list(dict.fromkeys(tuple(getattr(choice, "path", [choice])) for choice in choices))


def _field_hints(cls: Any) -> dict[str, Any]:
    """Return the type hints of a class's fields. In a subclass of `Page[User]`, `list[T]` becomes `list[User]`."""
    try:
        hints = typing.get_type_hints(cls, include_extras=True)
    except (NameError, TypeError):
        hints = _resolve_each_hint(cls)
    # A TypedDict copies the annotations of its bases, so they do not show which fields it declares itself.
    own: Collection[str] = () if hasattr(cls, "__required_keys__") else inspect.get_annotations(cls)
    generic = {name for name, hint in hints.items() if name not in own and _type_variables(hint)}
    bases: tuple[Any, ...] = cls.__dict__.get("__orig_bases__", cls.__bases__)
    for base in reversed(bases):
        if generic and is_record(origin := get_origin(base) or base):
            arguments = dict(zip(getattr(origin, "__parameters__", ()), get_args(base), strict=False))
            inherited = _field_hints(origin)
            hints |= {name: _substitute(inherited[name], arguments) for name in generic & inherited.keys()}
    return {field.name: field.type for field in getattr(cls, "__attrs_attrs__", ()) if field.type} | hints


def _resolve_each_hint(cls: Any) -> dict[str, Any]:
    """Resolve each field's type hint separately, so that one missing name does not hide the other hints.

    A hint becomes `Any` if only pydantic can resolve it, as in a class that is nested in a pydantic model.
    """
    hints: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        module_names: dict[str, Any] = getattr(sys.modules.get(base.__module__), "__dict__", {})
        names: dict[str, Any] = {**vars(base), base.__name__: base, **module_names}
        names |= {variable.__name__: variable for variable in getattr(base, "__type_params__", ())}
        for name, annotation in inspect.get_annotations(base).items():
            holder = type("Holder", (), {"__annotations__": {name: annotation}})
            try:
                hints |= typing.get_type_hints(holder, {}, names, include_extras=True)
            except (NameError, TypeError):
                hints[name] = Any
    return hints


def _type_variables(hint: Any) -> tuple[Any, ...]:
    if isinstance(hint, typing.TypeVar):
        return (hint,)
    return getattr(hint, "__parameters__", ()) if get_origin(hint) else ()


def _substitute(hint: Any, arguments: Mapping[Any, Any]) -> Any:
    values = tuple(arguments.get(variable, variable) for variable in _type_variables(hint))
    if isinstance(hint, typing.TypeVar):
        return values[0]
    return hint[values] if values else hint
