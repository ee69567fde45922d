"""Store metadata that JSON cannot express, by appending it to the JSON text as whitespace (the "trailer").

The metadata is the tree from `relet.codec.details`. For an event, it also lists the classes in the value (see
`relet.codec.by_name.is_typed_event`).

JSON parsers ignore trailing whitespace, so the text means the same to remote workers and SQL. They would see an extra
JSON member, and a column would be needed in every table that stores values.
A value without such metadata has no trailer.

The trailer is the tree as compressed JSON, with a space for each 0 bit and a tab for each 1 bit, and a final tab.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection
from functools import lru_cache
from typing import Any

import msgspec

from relet.codec.details import Carrier, Details
from relet.codec.payload import decode_exactly, decode_object_exactly

END = "\t"
"""Marks the end of a trailer."""

_TO_WHITESPACE = str.maketrans("01", " \t")
_TO_BITS = str.maketrans(" \t", "01")
_RAW_DEFLATE = -9
_MAX_DETAILS_BYTES = 64 * 1024 * 1024
_MAX_CACHED_TREE = 8 * 1024
_MAX_CACHED_TRAILER = 2 * 1024
_DECODER = msgspec.json.Decoder(Details)
_CARRIERS: dict[Any, Any] = {kind: type(kind.__name__, (Carrier, kind), {}) for kind in (str, list, dict)}


def attach(text: str, details: Details) -> str:
    """Append `details` to a JSON text as its trailer."""
    if not details:
        return text
    tree = msgspec.json.encode(details)
    return text + (_pack_cached(tree) if len(tree) <= _MAX_CACHED_TREE else _pack(tree))


def read(text: str) -> Details:
    """Decode the trailer of a JSON text. The result is empty if the trailing whitespace is not a trailer."""
    if not text.endswith(END):
        return {}
    trailer = text[len(text.rstrip()) :]
    try:
        return _DECODER.decode(_unpack_cached(trailer) if len(trailer) <= _MAX_CACHED_TRAILER else _unpack(trailer))
    except (ValueError, OverflowError, zlib.error, msgspec.DecodeError):
        return {}


def _pack(tree: bytes) -> str:
    data = zlib.compress(tree, wbits=_RAW_DEFLATE)
    return f"{int.from_bytes(data):0{8 * len(data)}b}".translate(_TO_WHITESPACE) + END


def _unpack(trailer: str) -> bytes:
    bits = trailer[len(trailer.rstrip(" \t")) : -1].translate(_TO_BITS)
    data = int(bits, 2).to_bytes(len(bits) // 8)
    return zlib.decompressobj(_RAW_DEFLATE).decompress(data, _MAX_DETAILS_BYTES)


# Calls from the same place in a program mostly have the same zones and unset fields, whatever their values are.
_pack_cached = lru_cache(_pack)
_unpack_cached = lru_cache(_unpack)


def as_member(name: str, text: str) -> str:
    """Wrap the JSON `text` in an object, so that `5` becomes `{"name":5}`. The result keeps the trailer's metadata."""
    details = read(text)
    member = f"{{{msgspec.json.encode(name).decode()}:{text.rstrip()}}}"
    return attach(member, {f".{name}": details} if details else {})


def without_arguments(text: str, names: Collection[str]) -> str:
    """Return a job's arguments without these, and leave the others unchanged. Raises `msgspec.MsgspecError`."""
    members = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    kept = msgspec.json.encode({name: raw for name, raw in members.items() if name not in names}).decode()
    dropped = {f".{name}" for name in names}
    return attach(kept, {path: details for path, details in read(text).items() if path not in dropped})


def stored_arguments(text: str) -> dict[str, Any]:
    """Decode a job's arguments as plain JSON values, keeping metadata such as time zone names for re-encoding.

    Raises `msgspec.MsgspecError` if the text is not a JSON object.
    """
    details = read(text)
    arguments = decode_object_exactly(text)
    return {name: _carrying(value, details.get(f".{name}")) for name, value in arguments.items()}


def stored_value(text: str) -> Any:
    """Decode a stored value into plain JSON types, keeping the trailer's metadata for re-encoding."""
    return _carrying(decode_exactly(text), read(text))


def _carrying(value: Any, details: Details | None) -> Any:
    if not details or type(value) not in _CARRIERS:
        return value
    carrier = _CARRIERS[type(value)](value)
    carrier.details = details
    return carrier
