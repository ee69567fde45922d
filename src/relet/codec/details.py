"""Collect the metadata that JSON would lose from a value, and restore it after decoding.

The metadata (`details` in the code) consists of:

- the time zone name of each datetime
- the unset fields of each pydantic model
- the places where Base64 text stands for bytes

It is a tree that mirrors the value. A key that begins with a dot leads to a member, and a key that begins with `@` leads
to a dictionary's key. `relet.codec.trailer` stores the tree.

    {".order": {".due": {"zone": "Europe/Berlin"}, "unset": ["note"]}}

Each class is inspected once, which gives its plan. Plans belong to classes and not to type hints, because a field may
hold a subclass, or be declared as `Any`.
"""

from __future__ import annotations

import zlib
from collections import deque
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any, cast
from uuid import UUID

import msgspec

from relet.codec.payload import encode_hook
from relet.codec.roundtrip import field_names
from relet.introspection.dateutil import dateutil_zone_name

Details = dict[str, Any]
_Parents = tuple[int, ...]
"""The ids of the objects that contain a value."""

BYTES_AS_TEXT = "bytes would come back as Base64 text; decode them, or use bytes in the type hint"

_WITHOUT_DETAILS = frozenset[type]((str, int, float, bool, type(None), Decimal, UUID, date))
_BINARY = (bytes, bytearray, memoryview)
# Searching a tree's JSON for these is faster than walking it. A member's key cannot match, since `{` follows it.
_BYTES_MARK = b'"bytes":true'
_ZONE_MARK = b'"zone":"'


class Carrier:
    """A plain JSON value together with stored metadata that JSON cannot express, such as time zone names."""

    details: Details


def collect(value: object, with_bytes: bool = False, parents: _Parents = ()) -> Details:
    """Return the metadata that encoding `value` as JSON would lose.

    Pass `with_bytes` to mark `bytes` values too, which look like strings in JSON. That is needed if the code that
    enqueues a job does not know the task's type hints.
    """
    if plan := _plan_for(type(value)):
        # Stop at a reference cycle. A field that is excluded from the JSON may refer back to its parent.
        return {} if id(value) in parents else plan.collect(value, with_bytes, (*parents, id(value)))
    if isinstance(value, Carrier):
        return value.details
    if isinstance(value, datetime):
        return {"zone": name} if (name := _zone_name(value)) else {}
    return {"bytes": True} if with_bytes and isinstance(value, _BINARY) else {}


def restore(value: object, details: Details | None, with_bytes: bool) -> Any:
    """Apply stored metadata, such as time zone names, to a value that was just decoded from JSON.

    Dataclasses and models are changed in place. Raises `ValueError`.

    `with_bytes` is the result of `has_bytes` for the whole tree. Base64 text that was originally bytes is turned back
    into bytes. The caller must therefore check that the type hint allows bytes there.
    """
    if not details:
        return value
    if "zone" in details:
        return _in_zone(value, details["zone"]) if isinstance(value, datetime) and value.tzinfo else value
    if "bytes" in details:
        if type(value) is str:
            return msgspec.convert(value, bytes)
        if not isinstance(value, _BINARY):
            raise ValueError(BYTES_AS_TEXT)
        return cast("object", value)
    plan = _plan_for(type(value))
    return plan.restore(value, details, with_bytes) if plan else value


def has_bytes(details: Details) -> bool:
    """Return whether a value's stored metadata marks it, or any value inside it, as `bytes`."""
    return _BYTES_MARK in msgspec.json.encode(details)


def changes_values(details: Details) -> bool:
    """Return whether `restore` may replace a value, and not only mark the fields of models as unset."""
    tree = msgspec.json.encode(details)
    return _ZONE_MARK in tree or _BYTES_MARK in tree


class _RecordPlan:
    """Handles the fields of one dataclass, struct, attrs class or model."""

    def __init__(self, cls: type) -> None:
        self._names = field_names(cls)
        self._names_by_key = {f".{name}": name for name in self._names}
        self._is_model = hasattr(cls, "model_fields_set")
        self._assign = msgspec.structs.force_setattr if issubclass(cls, msgspec.Struct) else object.__setattr__

    def collect(self, value: Any, with_bytes: bool, parents: _Parents) -> Details:
        details: Details = {}
        if self._is_model:
            with_bytes = False  # A pydantic model encodes its bytes fields itself, and does not use Base64.
            given = value.model_fields_set
            if unset := [name for name in self._names if name not in given]:
                details["unset"] = unset
        for name in self._names:
            member: object = getattr(value, name, None)
            if type(member) not in _WITHOUT_DETAILS and (inner := collect(member, with_bytes, parents)):
                details[f".{name}"] = inner
        return details

    def restore(self, value: Any, details: Details, with_bytes: bool) -> Any:
        if self._is_model:
            if with_bytes and has_bytes(details):
                raise ValueError(
                    f"plain data, such as a dict, was given for the model {type(value).__name__}, and the bytes in it "
                    "would arrive as Base64 text; pass an instance of the model"
                )
            value.model_fields_set.difference_update(details.get("unset", ()))
        for key in details:
            if (name := self._names_by_key.get(key)) and hasattr(value, name):
                member = getattr(value, name)
                if (restored := restore(member, details[key], with_bytes)) is not member:
                    self._assign(value, name, restored)
        return value


class _ArrayPlan:
    """Handles the items of one class of list, tuple, deque or set."""

    def __init__(self, cls: type) -> None:
        self._build: Any = getattr(cls, "_make", cls)
        self._is_set = issubclass(cls, set | frozenset)

    def collect(self, value: Any, with_bytes: bool, parents: _Parents) -> Details:
        return {
            _set_item_key(item) if self._is_set else f".{index}": inner
            for index, item in enumerate(value)
            if type(item) not in _WITHOUT_DETAILS and (inner := collect(item, with_bytes, parents))
        }

    def restore(self, value: Any, details: Details, with_bytes: bool) -> Any:
        items = [
            restore(item, details.get(_set_item_key(item) if self._is_set else f".{index}"), with_bytes)
            for index, item in enumerate(value)
        ]
        return self._build(items) if items else value


class _DictPlan:
    def collect(self, value: Any, with_bytes: bool, parents: _Parents) -> Details:
        details: Details = {}
        for key, member in value.items():
            if type(member) not in _WITHOUT_DETAILS and (inner := collect(member, with_bytes, parents)):
                details[f".{_as_text(key)}"] = inner
            if type(key) not in _WITHOUT_DETAILS and (inner := collect(key, with_bytes)):
                details[f"@{_as_text(key)}"] = inner
        return details

    def restore(self, value: Any, details: Details, with_bytes: bool) -> Any:
        restored: dict[Any, Any] = {}
        for key, member in value.items():
            name = _as_text(key)
            restored_key = restore(key, details.get(f"@{name}"), with_bytes)
            restored[restored_key] = restore(member, details.get(f".{name}"), with_bytes)
        value.clear()
        value.update(restored)
        return value


@lru_cache(maxsize=1024)
def _plan_for(cls: Any) -> _RecordPlan | _ArrayPlan | _DictPlan | None:
    """Return the plan for a class, or None if its instances have no members to visit."""
    if issubclass(cls, Carrier):
        return None
    if issubclass(cls, dict):
        return _DictPlan()
    if issubclass(cls, list | tuple | deque | set | frozenset):
        return _ArrayPlan(cast("type", cls))
    return _RecordPlan(cls) if field_names(cls) or hasattr(cls, "model_fields_set") else None


def _as_text(key: Any) -> str:
    """Return a text for a dictionary's key or a set's item, which is the same before and after a JSON round trip."""
    try:
        return key if type(key) is str else msgspec.json.encode(key, enc_hook=encode_hook).decode().strip('"')
    except TypeError:  # Pydantic can encode this type, but msgspec cannot.
        return str(key)


def _set_item_key(item: Any) -> str:
    """Identify an item of a set by its value. Only a checksum is stored, because the value may be a secret."""
    return f".{zlib.crc32(_as_text(item).encode()):x}"


def _zone_name(when: datetime) -> str | None:
    """Return the IANA name of a datetime's zone, whether it comes from zoneinfo, pytz or dateutil."""
    zone = when.tzinfo
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    return name if isinstance(name, str) else dateutil_zone_name(zone)


def _in_zone(when: datetime, name: str) -> datetime:
    """Convert a datetime with a fixed UTC offset to the named time zone, such as "Europe/Oslo".

    The instant stays the same. The local time changes only if the zone's rules have changed since the datetime was
    stored.
    """
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        zone = ZoneInfo(name)
    except ZoneInfoNotFoundError:
        raise ValueError(f"this host does not know the time zone {name!r}; install the package tzdata") from None
    # A local time such as 02:30 may not exist on the day when daylight saving starts.
    # Try `replace` first, because it keeps such a time, while `astimezone` would change it to 03:30.
    candidates = (when.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    return next((each for each in candidates if each.utcoffset() == when.utcoffset()), None) or when.astimezone(zone)
