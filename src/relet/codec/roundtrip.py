"""Check that a value comes back unchanged after it is encoded as JSON and decoded again.

Scalars are compared directly. Dataclasses, structs and models (together called records) are compared field by field.
Their own `==` is unsuitable, because it may be missing or may compare attributes that are never serialized. Objects
that cannot be compared are accepted.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import count
from pathlib import PurePath
from typing import Any, cast
from uuid import UUID

import msgspec

from relet.codec.payload import NANOSECONDS_LOST, has_nanoseconds, plain_scalar
from relet.codec.pydantic_types import is_table_row
from relet.codec.type_hints import CheckLevel
from relet.formats.textsafe import shown
from relet.introspection.pydantic import without_type_arguments

Difference = tuple[str, str]
"""The path of a value that a JSON round trip would change, and a description of the change."""

_BINARY = (bytes, bytearray, memoryview)
_ARRAYS = (list, tuple, set, frozenset)
_PLAIN = frozenset((str, int, float, bool, type(None)))
_SIMPLE = _PLAIN | {bytes, datetime, date, timedelta, UUID, Decimal}
"""Classes whose instances contain no nested values."""
_COMPARED_AS_TEXT = (Decimal, datetime)
_JSON = (str, int, float, type(None), list, tuple, dict)
"""The classes that `json.dumps` accepts, together with their subclasses."""
_MISSING = object()

_ALTERED = "a different value would arrive"


def find_difference(
    sent: Any, received: Any, path: str = "", *, level: CheckLevel = CheckLevel.CLASS
) -> Difference | None:
    """Return the first difference between `sent` and `received`, its decoded JSON, or None if there is none.

    `level` determines how strict the comparison is.
    """
    kind = cast("type[Any]", type(sent))
    if received is _MISSING:
        return path, _ALTERED
    if kind is type(received) and kind in _SIMPLE:
        return None if sent is received or _equal_or_incomparable(sent, received) else (path, _ALTERED)
    sent = sent if kind is type(received) else plain_scalar(sent)
    if level is CheckLevel.JSON and not isinstance(sent, _JSON):
        return (
            path,
            f"{_a_type(sent)} needs a type hint on its parameter; without one only JSON values are allowed",
        )
    if change := _describe_data_loss(sent, received):
        return path, change
    if isinstance(received, dict):
        return _dict_difference(sent, cast("dict[Any, Any]", received), path, level)
    if isinstance(received, _ARRAYS):
        return _array_difference(sent, cast("list[Any]", received), path, level)
    if level is not CheckLevel.VALUE and not _arrives_as(sent, received):
        hint = f"; name {kind.__name__} in the type hint" if field_names(kind) else ""
        return path, f"{_a_type(sent)} would arrive as {_a_type(received)}{hint}"
    if fields_of(received):
        return _record_difference(sent, received, path, level)
    if kind is type(received) and not _equal_or_incomparable(sent, received):
        return path, _secret_value_message(sent) if hasattr(kind, "get_secret_value") else _ALTERED
    return None


def find_changed_key(sent: Any, received: Any, path: str = "") -> Difference | None:
    """Return the first dictionary in `sent` with a key that is not text, and that its decoded JSON does not have."""
    members: Iterable[tuple[Any, Any, Any]]
    if isinstance(sent, Mapping):
        entries = cast("Mapping[Any, Any]", sent)
        for key in entries:
            if not isinstance(key, str) and isinstance(received, dict) and key not in received:
                advice = f"use text as keys, or a type hint such as dict[{type(key).__name__}, …]"
                return path, f"its key {shown(key)} would arrive as text; {advice}"
        members = ((key, member, _member(received, key)) for key, member in entries.items())
    elif isinstance(sent, list | tuple) and isinstance(received, list | tuple):
        members = zip(count(), cast("list[Any]", sent), cast("list[Any]", received))
    else:
        record = cast("object", sent)
        members = ((name, getattr(record, name, None), _member(received, name)) for name in fields_of(record))
    for name, member, arrived in members:
        if type(member) in _SIMPLE:
            continue
        if difference := find_changed_key(member, arrived, f"{path}.{name}" if path else str(name)):
            return difference
    return None


def _member(value: Any, name: Any) -> Any:
    return cast("dict[Any, Any]", value).get(name) if isinstance(value, dict) else getattr(value, str(name), None)


def _describe_data_loss(sent: Any, received: Any) -> str:
    """Describe what a value lost in a JSON round trip, or return "" if no loss is found.

    For example, a large integer may have been rounded to a float. Such a loss is an error at every level of strictness.
    """
    if type(received) is float and isinstance(sent, int) and sent != received:
        return rounding_message(sent)
    if isinstance(received, (date, timedelta)) and has_nanoseconds(sent) and not has_nanoseconds(received):
        return NANOSECONDS_LOST
    if isinstance(sent, time) and isinstance(received, time) and sent.tzinfo and not received.tzinfo:
        return "a time would arrive without its zone, which needs a date; pass the zone's name separately"
    sent_class = cast("type[object]", type(sent))
    if _is_other_class(sent_class, type(received)):
        if isinstance(sent, tuple) and isinstance(received, tuple):
            return _renamed_values(sent, received)
        advice = f"name {sent_class.__name__} in the type hint"
        if hasattr(sent_class, "model_dump"):
            advice += ". If a union has both, tell them apart by a discriminator field, such as kind: Literal['card']"
        return f"{_a_type(sent)} would arrive as {_a_type(received)}; {advice}"
    return ""


def rounding_message(number: int) -> str:
    """Describe the problem of an integer that is too long for a `float` hint."""
    return f"the integer {number} would be rounded to a float; use int or Decimal in the type hint"


def _renamed_values(sent: Any, received: Any) -> str:
    same_names = all(one == other for one, other in zip(sent._fields, received._fields, strict=False))
    ending = "" if same_names else ", with its values under other names"
    return f"{_a_type(sent)} would arrive as {_a_type(received)}{ending}"


def _is_other_class(sent: Any, received: Any) -> bool:
    """Return whether a JSON round trip changed a value's class, for example from one dataclass or enum to another.

    `sent` is the class before, and `received` is the class after. Only user-defined classes are compared, and a change
    to a base class is ignored.
    """
    if issubclass(sent, received) or not (_is_named_type(sent) and _is_named_type(received)):
        return False
    # Pydantic makes `Page[int]` a subclass of the generic model `Page`. Treat the two as the same class.
    received = without_type_arguments(received)
    # Compare the classes by name and not by identity, because reloading a module creates new class objects.
    return all(
        (cls.__module__, cls.__qualname__) != (received.__module__, received.__qualname__) for cls in sent.__mro__
    )


def _is_named_type(cls: Any) -> bool:
    """Return whether a class has named fields (as a dataclass, model or named tuple does) or is an enum."""
    marks = ("__dataclass_fields__", "__attrs_attrs__", "model_dump", "_field_defaults")
    return issubclass(cls, Enum | msgspec.Struct) or any(hasattr(cls, mark) for mark in marks)


def equal(one: Any, other: Any) -> bool:
    """Return `one == other`, or False if the comparison raises."""
    try:
        return bool(one == other)
    except Exception:  # noqa: BLE001  a user's __eq__ may raise anything, or return an array
        return False


def are_same_builtins(sent: Any, received: Any) -> bool:
    """Return whether both values are equal and consist of the same built-in classes, so that nothing has changed.

    This compares in C, and so spares most arguments the walk of `find_difference`.
    """
    try:
        # `marshal` writes each value with its class, and refuses subclasses. Its version 2 has no back references,
        # which would depend on identity. It writes any buffer as bytes, so `==` has to agree as well.
        return marshal.dumps(sent, 2) == marshal.dumps(received, 2) and equal(sent, received)
    except ValueError:
        return False


def is_record(value: Any) -> bool:
    """Return whether the value is a msgspec struct, a dataclass, an attrs instance or a pydantic model."""
    return bool(fields_of(value))


def _a_type(value: Any) -> str:
    name = type(value).__name__
    return f"{'an' if name[:1] in 'AEIOaeio' else 'a'} {name}"


def _secret_value_message(sent: Any) -> str:
    return (
        f"{_a_type(sent)} hides its value from JSON, so the task would receive asterisks; "
        "pass a name with which the task can look up the secret"
    )


def _equal_or_incomparable(sent: Any, received: Any) -> bool:
    """Return whether two values of the same class are equal. Return True if the class cannot compare its instances."""
    if type(sent).__eq__ is object.__eq__:
        return True
    try:
        # Also compare as text, because `==` fails for a Decimal NaN and for some datetimes.
        # A datetime in a repeated daylight saving hour does not equal the same instant in another zone.
        return bool(sent == received) or (type(sent) in _COMPARED_AS_TEXT and str(sent) == str(received))
    except Exception:  # noqa: BLE001  a user's __eq__ may raise anything
        return True


def _arrives_as(sent: Any, received: Any) -> bool:
    kind = cast("type[Any]", type(received))
    if type(sent) is kind:
        return True
    if kind is float:
        return isinstance(sent, int | float) and not isinstance(sent, bool)
    if kind is Decimal and type(sent) is int:
        return True
    if type(sent) is str and type(plain_scalar(received)) is str:  # A pydantic URL may be passed as text.
        return True
    if kind in _BINARY:
        return isinstance(sent, _BINARY)
    if isinstance(received, PurePath):
        return isinstance(sent, PurePath)
    # It is harmless if a subclass of `str` or another scalar type is decoded as the plain type.
    # But a dataclass or model that is decoded as its base class would lose fields.
    return isinstance(sent, kind) and not field_names(kind) and not hasattr(kind, "model_dump")


def _dict_difference(sent: Any, received: dict[Any, Any], path: str, level: CheckLevel) -> Difference | None:
    if not isinstance(sent, Mapping):
        return None if level is CheckLevel.VALUE else (path, f"{_a_type(sent)} would arrive as a dict")
    sent = cast("Mapping[Any, Any]", sent)
    if sent.keys() != received.keys():
        if level is CheckLevel.VALUE and len(sent) <= len(received):
            # JSON turns {1: "a"} into {"1": "a"}. That is acceptable in a task's result, if no entry is lost.
            return None
        changed_key = next((key for key in sent if key not in received), None)
        return path, f"its key {shown(changed_key)} would be changed or lost"
    return _first_difference(path, ((key, sent[key], value) for key, value in received.items()), level)


def _array_difference(sent: Any, received: Any, path: str, level: CheckLevel) -> Difference | None:
    if not isinstance(sent, _ARRAYS):
        return None if level is CheckLevel.VALUE else (path, f"{_a_type(sent)} would arrive as {_a_type(received)}")
    sent_items = cast("list[Any]", sent)
    received_items = cast("list[Any]", received)
    if isinstance(received, AbstractSet) or (level is CheckLevel.VALUE and isinstance(sent, AbstractSet)):
        same = _same_members(sent_items, received_items, level)
        return None if same else (path, "its members would not arrive unchanged")
    if isinstance(sent, AbstractSet):
        return path, f"{_a_type(sent)} would arrive as a list, in any order"
    if len(sent_items) != len(received_items):
        defaults_added = level is CheckLevel.VALUE and len(sent_items) < len(received_items)
        return (
            None
            if defaults_added
            else (
                path,
                f"{_a_type(sent)} of length {len(sent_items)} would arrive with length {len(received_items)}",
            )
        )
    classes = list(map(type, received_items))
    if (
        _PLAIN.issuperset(classes)
        and classes == list(map(type, sent_items))
        and list(sent_items) == list(received_items)
    ):
        return None  # Fast path: all items are equal and of the same classes, so they need no individual comparison.
    return _first_difference(path, zip(range(len(received_items)), sent_items, received_items, strict=True), level)


def _same_members(sent: Iterable[Any], received: Iterable[Any], level: CheckLevel) -> bool:
    """Compare the members of two collections, of which at least one is a set and has no order."""
    arrived: dict[type[Any], Any] = {type(member): member for member in received}
    if len(arrived) == 1 and float not in arrived:
        (example,) = arrived.values()
        if any(_describe_data_loss(member, example) for member in sent):
            return False
    if float in arrived and int not in arrived and any(isinstance(each, int) and each != float(each) for each in sent):
        return False
    return level is CheckLevel.VALUE or set(sent) == received


def _record_difference(sent: Any, received: Any, path: str, level: CheckLevel) -> Difference | None:
    cls = cast("type[Any]", type(received))
    names = field_names(cls)
    if type(sent) is not cls:
        lost = next((name for name in _members(sent, cls) if name not in names), None)
        if lost is not None:
            advice = "name its class in the type hint"
            return path, f"{_a_type(sent)} would come back as {_a_type(received)}, without {shown(lost)}; {advice}"
    if isinstance(sent, Mapping):
        # The task returned a dict where its type hint names a class, so decoding into that class is intended.
        return None
    is_model = hasattr(cls, "model_dump")
    if is_model:
        extra: dict[str, Any] = getattr(sent, "model_extra", None) or {}
        arrived: dict[str, Any] = received.model_extra or {}
        if extra.keys() != arrived.keys():
            return path, f"its extra fields would not arrive unchanged{_advice(cls)}"
        names += tuple(extra)
        if is_table_row(cls):
            # A row that was built from JSON holds, for example, text in a `date` field. It may arrive converted.
            names = [name for name in names if not _was_converted(getattr(sent, name), getattr(received, name))]
    to_compare: list[tuple[str, Any, Any]] = []
    for name in names:
        sent_value = getattr(sent, name, _MISSING)
        received_value = getattr(received, name, _MISSING)
        # Pydantic coerces field values to their declared types, so ignore a change of type if the values are equal.
        if sent_value is not _MISSING and not (is_model and equal(sent_value, received_value)):
            to_compare.append((name, sent_value, received_value))
    difference = _first_difference(path, to_compare, level)
    return (difference[0], _ALTERED + _advice(cls)) if difference and difference[1] is _ALTERED else difference


def _was_converted(sent: object, received: object) -> bool:
    kind = type(sent)
    return kind in (str, int, float, dict) and received is not None and type(received) is not kind


def _advice(cls: Any) -> str:
    name = cls.__name__
    return (
        f", because {name} leaves it out of its JSON, or changes it when it is decoded. "
        f"Pass plain values, or let {name} read back what it writes"
    )


def _members(sent: Any, cls: Any) -> Iterable[str]:
    """Return the names of the fields or keys of `sent`, so that the caller can check that `cls` has them all."""
    # Do not check a dict's keys against a msgspec struct or pydantic model, whose fields may have JSON aliases.
    if isinstance(sent, Mapping):
        return () if hasattr(cls, "model_dump") or issubclass(cls, msgspec.Struct) else cast("Mapping[str, Any]", sent)
    return fields_of(sent)


def _first_difference(path: str, members: Iterable[tuple[Any, Any, Any]], level: CheckLevel) -> Difference | None:
    """Return the first difference among `members`, which are tuples of (name or index, sent value, received value)."""
    for name, sent_value, received_value in members:
        # Most members are constants, such as None or an enum member, or equal scalars.
        if sent_value is received_value:
            continue
        if (
            type(sent_value) is type(received_value)
            and type(sent_value) in _SIMPLE
            and equal(sent_value, received_value)
        ):
            continue
        member_path = f"{path}[{name}]" if type(name) is int else f"{path}.{name}" if path else str(name)
        difference = find_difference(sent_value, received_value, member_path, level=level)
        if difference:
            return difference
    return None


def fields_of(value: object) -> tuple[str, ...]:
    return field_names(type(value))


@lru_cache(maxsize=1024)
def field_names(cls: Any) -> tuple[str, ...]:
    """Return the field names of a msgspec struct, dataclass, attrs class or pydantic model. Other classes have none."""
    if issubclass(cls, msgspec.Struct):
        return cls.__struct_fields__
    if hasattr(cls, "__dataclass_fields__"):
        return tuple(field.name for field in cls.__dataclass_fields__.values() if field.init or field.compare)
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__ if field.init or field.eq)
    return tuple(getattr(cls, "model_fields", ())) if hasattr(cls, "model_dump") else ()
