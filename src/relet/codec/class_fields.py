"""Read the fields and type hints of a dataclass, struct, attrs class, TypedDict, named tuple or pydantic model."""

from __future__ import annotations

import dataclasses
import inspect
import sys
import typing
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, cast, get_args, get_origin

import msgspec

from relet.codec.pydantic_types import is_model
from relet.introspection.pydantic import FIELDS_ATTRIBUTE, computed_fields, dataclass_config, is_fully_defined

_WRAPPERS = ("Annotated", "Final", "Required", "NotRequired", "ReadOnly")

JsonPath = tuple[str | int, ...]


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
    """Replace the type variables in `hint` with their `arguments`."""
    values = tuple(arguments.get(variable, variable) for variable in _type_variables(hint))
    if isinstance(hint, typing.TypeVar):
        return values[0]
    return hint[values] if values else hint
