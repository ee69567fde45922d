"""Store metadata that JSON cannot express, by appending it to the JSON text as whitespace (the "trailer").

The metadata (`details` in the code) consists of:

- the time zone name of each datetime
- the unset fields of each pydantic model
- the places where Base64 text stands for bytes
- the classes in an event (see `relet.codec.by_name.is_typed_event`)

JSON parsers ignore trailing whitespace, so the text means the same to older workers, remote workers and SQL. Decision
43 in docs/decisions gives the reasons. A value without such metadata has no trailer.

The metadata is a tree that mirrors the value. A key that begins with a dot leads to a member, and a key that begins
with `@` leads to a dictionary's key:

    {".order": {".due": {"zone": "Europe/Berlin"}, "unset": ["note"]}}

The trailer is that tree as compressed JSON, with a space for each 0 bit and a tab for each 1 bit, and a final tab.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Iterable
from datetime import datetime
from typing import Any, cast

import msgspec

from relet.codec.payload import encode_hook
from relet.codec.roundtrip import field_names
from relet.codec.written_number import decode_exactly, decode_object_exactly
from relet.introspection.dateutil import dateutil_zone_name

Details = dict[str, Any]

END = "\t"
"""Marks the end of the metadata, such as time zone names, that Relet encodes as whitespace after a JSON text."""
BYTES_AS_TEXT = "bytes would come back as Base64 text; decode them, or use bytes in the type hint"

_TO_WHITESPACE = str.maketrans("01", " \t")
_TO_BITS = str.maketrans(" \t", "01")
_RAW_DEFLATE = -9
_MAX_DETAILS_BYTES = 64 * 1024 * 1024
_SCALARS = frozenset((str, int, float, bool, type(None)))
_BINARY = (bytes, bytearray, memoryview)


class Carrier:
    """A plain JSON value together with stored metadata that JSON cannot express, such as time zone names."""

    details: Details


_CARRIERS: dict[Any, Any] = {kind: type(kind.__name__, (Carrier, kind), {}) for kind in (str, list, dict)}


def attach(text: str, details: Details) -> str:
    """Append metadata such as time zone names (`details`) to a JSON text, encoded as trailing whitespace."""
    if not details:
        return text
    data = zlib.compress(msgspec.json.encode(details), wbits=_RAW_DEFLATE)
    return text + f"{int.from_bytes(data):0{8 * len(data)}b}".translate(_TO_WHITESPACE) + END


def read(text: str) -> Details:
    """Decode the metadata, such as time zone names, that `attach` encoded as whitespace at the end of a JSON text.

    The result is empty if the trailing whitespace encodes no metadata.
    """
    if not text.endswith(END):
        return {}
    bits = text[len(text.rstrip(" \t")) : -1].translate(_TO_BITS)
    try:
        data = int(bits, 2).to_bytes(len(bits) // 8)
        return msgspec.json.decode(
            zlib.decompressobj(_RAW_DEFLATE).decompress(data, _MAX_DETAILS_BYTES), type=dict[str, Any]
        )
    except (ValueError, OverflowError, zlib.error, msgspec.DecodeError):
        return {}


def as_member(name: str, text: str) -> str:
    """Wrap the JSON `text` in an object under the key `name`, so that `5` becomes `{"name":5}`.

    Relet may have appended metadata to `text`, such as time zone names. The result keeps that metadata.
    """
    details = read(text)
    member = f"{{{msgspec.json.encode(name).decode()}:{text.rstrip()}}}"
    return attach(member, {f".{name}": details} if details else {})


def stored_arguments(text: str) -> dict[str, Any]:
    """Decode a job's arguments as plain JSON values, keeping metadata such as time zone names for re-encoding.

    Raises `msgspec.MsgspecError` if the text is not a JSON object.
    """
    details = read(text)
    arguments = decode_object_exactly(text)
    return {name: _carrying(value, details.get(f".{name}")) for name, value in arguments.items()}


def stored_value(text: str) -> Any:
    """Decode a stored value into plain JSON types.

    The result keeps metadata such as time zone names, so that encoding it again does not lose them.
    """
    return _carrying(decode_exactly(text), read(text))


def _carrying(value: Any, details: Details | None) -> Any:
    if not details or type(value) not in _CARRIERS:
        return value
    carrier = _CARRIERS[type(value)](value)
    carrier.details = details
    return carrier


def collect(value: Any, *, with_bytes: bool = False, _parents: tuple[int, ...] = ()) -> Details:
    """Return the metadata that encoding `value` as JSON would lose, such as time zone names and unset model fields.

    With `with_bytes`, the metadata also says which values are `bytes`, because they look like strings in JSON. That is
    needed if the code that enqueues a job does not know the task's type hints.
    """
    if isinstance(value, Carrier):
        return value.details
    if isinstance(value, datetime):
        return {"zone": name} if (name := _zone_name(value)) else {}
    if isinstance(value, _BINARY):
        return {"bytes": True} if with_bytes else {}
    # Stop at a reference cycle. A field that is excluded from the JSON may refer back to its parent.
    if id(value) in _parents:
        return {}
    details: Details = {}
    if _is_model(value):
        with_bytes = False  # A pydantic model encodes its bytes fields itself, and does not use Base64.
        if unset := [name for name in field_names(type(value)) if name not in value.model_fields_set]:
            details["unset"] = unset
    parents = (*_parents, id(value))
    for place, member in _members(value):
        if type(member) not in _SCALARS and (inner := collect(member, with_bytes=with_bytes, _parents=parents)):
            details[f".{_item_name(value, place)}"] = inner
        if type(place) not in _SCALARS and isinstance(value, dict) and (inner := collect(place, with_bytes=with_bytes)):
            details[f"@{_item_name(value, place)}"] = inner
    return details


def restore(value: Any, details: Details) -> Any:
    """Apply stored metadata, such as time zone names, to a value that was just decoded from JSON.

    Dataclasses and models are changed in place. Raises `ValueError`.

    Base64 text that was originally bytes is turned back into bytes. The caller must therefore check that the type hint
    allows bytes there.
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
    if _is_model(value):
        if has_bytes(details):
            raise ValueError(
                f"plain data, such as a dict, was given for the model {type(value).__name__}, and the bytes in it "
                "would arrive as Base64 text; pass an instance of the model"
            )
        value.model_fields_set.difference_update(details.get("unset", ()))
    members: list[tuple[Any, Any]] = []
    for place, member in _members(value):
        step = _item_name(value, place)
        key = restore(place, details.get(f"@{step}", {}))
        members.append((key, restore(member, details.get(f".{step}", {}))))
    return _with_members(value, members)


def has_bytes(details: Details) -> bool:
    """Return whether a value's stored metadata marks it, or any value inside it, as `bytes`."""
    return "bytes" in details or any(
        has_bytes(cast("Details", inner)) for inner in details.values() if isinstance(inner, dict)
    )


def _members(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return the items of a container, dataclass or model, each with its key, index or field name."""
    if isinstance(value, dict):
        return cast("dict[Any, Any]", value).items()
    if isinstance(value, list | tuple | deque):
        return enumerate(cast("list[Any]", value))
    if isinstance(value, set | frozenset):
        return ((member, member) for member in cast("set[Any]", value))
    return ((name, getattr(value, name)) for name in field_names(type(value)) if hasattr(value, name))


def _with_members(value: Any, members: list[tuple[Any, Any]]) -> Any:
    if not members:
        return value
    if isinstance(value, dict):
        mapping = cast("dict[Any, Any]", value)
        mapping.clear()
        mapping.update(dict(members))
        return mapping
    kind = cast("Any", type(value))
    if isinstance(value, list | tuple | deque | set | frozenset):
        return getattr(kind, "_make", kind)(member for _, member in members)
    assign = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
    for name, member in members:
        if member is not getattr(value, name):
            assign(value, name, member)
    return value


def _item_name(container: Any, place: Any) -> str:
    """Return the name under which to store an item's metadata, such as the time zone of a datetime in a list.

    `place` is the item's key, index or field name in `container`. The item gets the same name before and after a JSON
    round trip.
    """
    try:
        text = place if type(place) is str else msgspec.json.encode(place, enc_hook=encode_hook).decode().strip('"')
    except TypeError:  # This dict key has a type that pydantic can encode, but msgspec cannot.
        text = str(place)
    # Items of a set have no key or index, so identify them by value.
    # Store only a checksum, because the value may be a secret.
    return f"{zlib.crc32(text.encode()):x}" if isinstance(container, set | frozenset) else text


def _is_model(value: object) -> bool:
    return hasattr(type(value), "model_fields_set")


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
