"""Analyse the type hints of a task's arguments and result.

This module decides whether a hint is supported and which checks its values need. It also builds JSON Schemas.

A hint is supported if decoding its JSON always gives back the value that was sent. A union such as `UUID | str` is
therefore refused when the task is defined, because its types look the same in JSON. An individual value that JSON would
change is refused when it is sent (`relet.codec.roundtrip`).
"""

from __future__ import annotations

import enum
import functools
import importlib
import inspect
import sys
import types
import typing
import zlib
from collections.abc import Callable
from datetime import date
from pathlib import PurePath
from typing import Any, NamedTuple, cast

import msgspec
from msgspec import inspect as tree

from relet.codec.payload import MAX_INT, MIN_INT
from relet.codec.pydantic_types import AdaptedHint, adapt, is_model, json_reader

UNTYPED: tuple[object, ...] = (inspect.Parameter.empty, Any, object)
"""Annotations that are treated like a missing type hint, so that the task receives plain JSON values."""

_RELET_NAMES = ("Context", "Flow", "AsyncFlow", "Snooze", "RetryLater", "Reject", "Cancel")
"""Relet's classes that can be resolved in a task's type hints even if they are imported only under `TYPE_CHECKING`."""

_SCALARS = (tree.IntType, tree.StrType, tree.FloatType, tree.BoolType, tree.NoneType, tree.UnionType)
_KEYS = (
    tree.StrType,
    tree.IntType,
    tree.LiteralType,
    tree.EnumType,
    tree.UUIDType,
    tree.DateTimeType,
    tree.DateType,
    tree.DecimalType,
    tree.AnyType,
)
_INT64 = typing.Annotated[int, msgspec.Meta(ge=MIN_INT, le=MAX_INT)]


class HintError(Exception):
    """Raised for a type hint that cannot be used for a task's arguments or result.

    Its message is not a whole sentence, because it is inserted into the message of another error.
    """


class Unresolved(NamedTuple):
    """Stands for a type hint that uses a name which does not exist at run time."""

    name: str

    def error(self) -> HintError:
        advice = "import it outside of TYPE_CHECKING, at the top of the module"
        return HintError(f"a type hint names {self.name!r}, which cannot be found; {advice}")


class CheckLevel(enum.IntEnum):
    """How strictly Relet checks that a value survives a JSON round trip. Each level includes the lower ones."""

    PLAIN = 0
    """Require a value to have the same class after a JSON round trip. This is for scalars such as `int`."""
    VALUE = 1
    """Require a value to have the same data after a JSON round trip, but allow its class to change.

    This lenient check is for return values, because rejecting one would fail a job that has already done its work.
    """
    CLASS = 2
    """Require a value, and every value nested in it, to keep its data and its class after a JSON round trip."""
    JSON = 3
    """There is no type hint, so only plain JSON values are allowed."""


class RequiredChecks(NamedTuple):
    """The checks that values of a type hint need when they are encoded as JSON.

    They are derived once from the hint, so that values of simple types skip unnecessary checks.
    """

    level: CheckLevel
    sets: bool = False
    """Whether values may contain sets, which must be sorted for a stable encoding."""
    equality: CheckLevel = CheckLevel.PLAIN
    """The strictest `CheckLevel` for which a plain `==` can verify that a value survived a JSON round trip.

    `==` does not catch every change. For example, `1 == Decimal(1)`, although the class has changed. For a stricter
    check, Relet must compare the value member by member, which is much slower.
    """
    models: bool = False
    """Whether values may contain pydantic models, for which several `payload.DUMP_MODES` may have to be tried."""
    details: bool = False
    """Whether values may need metadata that JSON cannot express, such as time zone names (see `relet.codec.trailer`)."""
    records: bool = False
    """Whether values may contain classes with fields, such as dataclasses and models."""
    floats: bool = False
    """Whether values may contain floats, to which a decoder would round a long integer."""


def required_checks(hint: Any) -> RequiredChecks:
    """Return the checks that values of this type hint need. Raises `HintError` for an unsupported hint."""
    if any(hint is bare for bare in UNTYPED):
        return RequiredChecks(CheckLevel.JSON)
    if isinstance(hint, Unresolved):
        raise hint.error()
    try:
        return _msgspec_checks(hint)
    except HintError:
        if adapt(hint) is None:
            raise
    return RequiredChecks(CheckLevel.CLASS, models=True, details=True, records=True, floats=True)


def adapted_if_needed(hint: Any) -> Any:
    """Return the hint itself, or its `AdaptedHint` if only pydantic supports it."""
    try:
        _msgspec_checks(hint)
    except HintError:
        return adapt(hint) or hint
    return hint


def _msgspec_checks(hint: Any) -> RequiredChecks:
    try:
        msgspec.json.Decoder(hint)
        root = tree.type_info(hint)
    except (TypeError, NameError, AttributeError, RuntimeError) as error:
        raise HintError(f"{_hint_text(hint)} is not supported: {str(error).partition(' - type ')[0]}") from None
    nodes = list(_nodes(root))
    for node in nodes:
        _check_supported(node)
    plain = all(isinstance(node, _SCALARS) and _is_bounded(node) for node in nodes)
    sets = any(isinstance(node, tree.SetType | tree.FrozenSetType) for node in nodes)
    models = any(isinstance(node, tree.CustomType) and is_model(node.cls) for node in nodes)
    return RequiredChecks(
        CheckLevel.PLAIN if plain else CheckLevel.CLASS,
        sets,
        min(map(_level_guaranteed_by_equality, nodes)),
        models,
        details=models or any(isinstance(node, tree.DateTimeType) or _is_date(node) for node in nodes),
        records=models or any(hasattr(node, "fields") for node in nodes),
        floats=models or any(isinstance(node, tree.FloatType) for node in nodes),
    )


def with_int64_bounds(hint: Any) -> Any:
    """Constrain plain `int` in the hint to 64 bits, so that the fast msgspec decoder checks the range."""
    if hint is int:
        return _INT64
    # msgspec crashes the process on a union of a constrained `int` and a tuple of fixed length.
    if is_union(hint) and not (int in typing.get_args(hint) and any(map(_is_fixed_tuple, typing.get_args(hint)))):
        return typing.Union[tuple(with_int64_bounds(part) for part in typing.get_args(hint))]  # noqa: UP007  the union is built at run time
    return hint


def _is_fixed_tuple(hint: Any) -> bool:
    try:
        node = tree.type_info(hint)
    except (TypeError, NameError, AttributeError, RuntimeError):
        return False  # `required_checks` reports the unsupported hint.
    return isinstance(node.type if isinstance(node, tree.Metadata) else node, tree.TupleType)


def is_union(hint: Any) -> bool:
    """Return whether a type hint is `A | B` or `Optional[A]`."""
    return typing.get_origin(hint) in (typing.Union, types.UnionType)


def hints_of(function: Callable[..., Any]) -> tuple[inspect.Signature, Any]:
    """Return a function's signature with resolved type hints, and its return type hint. Raises `HintError`.

    A parameter with a default gets the hint `Unresolved` if its own hint cannot be resolved.
    """
    target = _function_of(function)
    try:
        try:
            signature = inspect.signature(function)
            hints = typing.get_type_hints(target, include_extras=True)
        except NameError:
            signature = _unevaluated_signature(function)
            hints = _resolve_each(signature, target)
    except (TypeError, ValueError, SyntaxError, AttributeError) as error:
        raise HintError(f"the function's type hints cannot be read: {error}") from None
    for name, hint in hints.items():
        parameter = signature.parameters.get(name)
        if isinstance(hint, Unresolved) and (parameter is None or parameter.default is parameter.empty):
            raise hint.error()
    parameters = [p.replace(annotation=hints.get(p.name, p.empty)) for p in signature.parameters.values()]
    return signature.replace(parameters=parameters), hints.get("return", inspect.Signature.empty)


def _unevaluated_signature(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info >= (3, 14):  # Annotations are evaluated on access, unless they are requested as text.
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def _resolve_each(signature: inspect.Signature, function: Any) -> dict[str, Any]:
    """Resolve each type hint separately, so that one missing name does not hide the other hints."""
    function = inspect.unwrap(function)
    module_names = getattr(function, "__globals__", None) or vars(sys.modules[function.__module__])
    # Import `relet` only now to avoid an import cycle. It provides `Context` and the other classes used in hints.
    relet = importlib.import_module("relet")
    names = {"relet": relet} | {name: getattr(relet, name) for name in _RELET_NAMES} | module_names
    names |= {variable.__name__: variable for variable in getattr(function, "__type_params__", ())}
    written = {name: p.annotation for name, p in signature.parameters.items()} | {"return": signature.return_annotation}
    hints: dict[str, Any] = {}
    for name, annotation in written.items():
        try:
            holder = types.SimpleNamespace(__annotations__={name: annotation})
            hints |= typing.get_type_hints(holder, names, {}, include_extras=True)
        except NameError as error:
            hints[name] = Unresolved(error.name or str(annotation))
    return hints


def decode_hook(cls: Any, value: Any) -> Any:
    """Decode a path, a subclass of `date` or a pydantic type. This is the inverse of `payload.encode_hook`."""
    if cls is object:
        return value
    if issubclass(cls, PurePath | date):
        if not isinstance(value, str):
            raise ValueError(f"Expected `{cls.__name__}`, got `{type(value).__name__}`")
        return cls.fromisoformat(value) if issubclass(cls, date) else cls(value)
    try:
        return json_reader(cls)(msgspec.json.encode(value))
    except ValueError as error:
        raise ValueError(_model_error_text(cls, error)) from None


def _model_error_text(cls: Any, error: ValueError) -> str:
    """Describe pydantic's first validation error without the value, which may be a secret."""
    errors: Callable[..., list[dict[str, Any]]] | None = getattr(error, "errors", None)
    if errors is None:
        return f"not a valid {cls.__name__}"
    first = errors(include_url=False, include_context=False, include_input=False)[0]
    path = ".".join(str(part) for part in first["loc"])
    return f"not a valid {cls.__name__}: {path + ': ' if path else ''}{first['msg']}"


def _function_of(function: Any) -> Any:
    while isinstance(function, functools.partial):
        function = cast("functools.partial[Any]", function).func
    is_plain = inspect.isroutine(function) or inspect.isclass(function)
    return function if is_plain else type(function).__call__


def _hint_text(hint: Any) -> str:
    is_class = isinstance(hint, type) and not typing.get_args(hint)
    return hint.__qualname__ if is_class else str(hint).replace("typing.", "")


def _nodes(root: tree.Type) -> typing.Iterator[tree.Type]:
    """Yield every type inside a hint exactly once, even if the hint is recursive."""
    seen: dict[int, tree.Type] = {}
    pending = [root]
    while pending:
        node = pending.pop()
        if id(node) in seen:
            continue
        seen[id(node)] = node
        pending += _child_types(node)
        if not isinstance(node, tree.Metadata):
            yield node


def _child_types(node: tree.Type) -> list[tree.Type]:
    children: list[tree.Type] = []
    for name in node.__struct_fields__:
        value: Any = getattr(node, name)
        items = cast("tuple[Any, ...]", value) if isinstance(value, tuple) else (value,)
        types_of = [item.type if isinstance(item, tree.Field) else item for item in items]
        children += [item for item in types_of if isinstance(item, tree.Type)]
    return children


def _level_guaranteed_by_equality(node: tree.Type) -> CheckLevel:
    """Return the strictest `CheckLevel` that `==` can verify for this type. See `RequiredChecks.equality`."""
    if isinstance(node, tree.AnyType | tree.DecimalType):
        return CheckLevel.VALUE  # Equal values may differ in class: 1 == Decimal(1).
    if isinstance(node, tree.EnumType):
        # `==` cannot tell members of two different enums apart if both enums are based on `str` or `int`.
        return CheckLevel.PLAIN
    if isinstance(node, tree.NamedTupleType | tree.TimeType):
        # Two named tuples can be equal although their field names differ.
        # Two `time` values can be equal although their zones differ, if the zones have no fixed offset (Europe/Berlin).
        return CheckLevel.PLAIN
    cls: Any = getattr(node, "cls", None)
    if cls is None or _is_path(cls):
        return CheckLevel.CLASS
    code = getattr(cls.__eq__, "__code__", None)
    is_generated = (
        cls.__eq__.__module__ == "pydantic.main" if is_model(cls) else code is None or code.co_filename[:1] == "<"
    )
    excluded_fields = [
        field for field in _declared_fields(cls) if not getattr(field, "compare", getattr(field, "eq", True))
    ]
    return (
        CheckLevel.CLASS
        if is_generated and not excluded_fields and cls.__eq__ is not object.__eq__
        else CheckLevel.PLAIN
    )


def _declared_fields(cls: Any) -> typing.Iterable[Any]:
    """Return the field objects of a dataclass or an attrs class, which record whether a field is excluded from `==`."""
    return getattr(cls, "__dataclass_fields__", {}).values() or getattr(cls, "__attrs_attrs__", ())


def _is_bounded(node: tree.Type) -> bool:
    return not isinstance(node, tree.IntType) or (node.ge is not None and node.le is not None)


def _check_supported(node: tree.Type) -> None:
    if isinstance(node, tree.RawType | tree.ExtType):
        raise HintError("raw msgspec messages are not supported as type hints (msgspec.Raw and msgspec.msgpack.Ext)")
    if isinstance(node, tree.DictType) and not isinstance(node.key_type, _KEYS):
        advice = "keys may be text, integers, enums, UUIDs, dates or decimals"
        raise HintError(f"a dictionary with keys of {_kind(node.key_type)} is not supported; {advice}")
    if isinstance(node, tree.CustomType) and not _is_known(node.cls) and not _is_date(node):
        advice = "use a list, a dataclass, or another type that has a JSON form"
        raise HintError(f"{_hint_text(node.cls)} cannot be encoded as JSON; {advice}")


def _kind(node: tree.Type) -> str:
    return type(node).__name__.removesuffix("Type").lower()


def _is_known(cls: Any) -> bool:
    return cls is object or _is_path(cls) or is_model(cls)


def _is_date(node: tree.Type) -> bool:
    """Return whether the type is a subclass of `date` or `datetime`.

    This is also true for `datetime` itself while freezegun is active, because freezegun replaces it with a subclass.
    """
    return isinstance(node, tree.CustomType) and isinstance(node.cls, type) and issubclass(node.cls, date)  # pyright: ignore[reportUnnecessaryIsInstance]  msgspec also reports other hints as custom


def _is_path(cls: Any) -> bool:
    return isinstance(cls, type) and issubclass(cls, PurePath)


def schema_of(hint: Any) -> dict[str, Any]:
    """Return the JSON Schema (2020-12) of a type. If it has none, return the empty schema, which allows everything."""
    try:
        schema = msgspec.json.schema(hint, schema_hook=_custom_class_schema)
    except Exception:  # noqa: BLE001  this calls methods of the user's classes
        return {}
    if schema.get("$ref") == "#/$defs/Arguments":
        others = schema["$defs"]
        return others.pop("Arguments") | ({"$defs": others} if others else {})
    return schema


def _custom_class_schema(kind: Any) -> dict[str, Any]:
    if isinstance(kind, AdaptedHint):
        schema = kind.adapter.json_schema()
        return {"$id": f"urn:python:{zlib.crc32(msgspec.json.encode(schema)):x}", **schema}
    if not hasattr(kind, "model_json_schema"):
        return {"title": kind.__name__}
    # The model's JSON schema will be nested in a larger schema.
    # Give it its own `$id`, so that its `$ref` links still point to the model's definitions.
    return {"$id": f"urn:python:{kind.__module__}.{kind.__name__}", **kind.model_json_schema()}
