"""Encode arrays in PostgreSQL's binary format, which is ten times faster than psycopg's adaptation of a list."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import cache
from operator import itemgetter
from typing import Any, TypeVar

from relet.store.db.db_connection import Params

T = TypeVar("T")

_INT8 = 20
_TEXT = 25
_UUID = 2950
_HEADER = struct.Struct("!iiIii")
"""The array header: dimensions, null flag, element type, length and first index (PostgreSQL source: array_recv)."""
_EMPTY = struct.Struct("!iiI")
_LENGTH = struct.Struct("!i")
_NULL = _LENGTH.pack(-1)
_UUID_LENGTH = _LENGTH.pack(16)


def ids(values: Sequence[bytes]) -> bytes:
    """Encode 16-byte ids as a `uuid[]`."""
    body = _UUID_LENGTH + _UUID_LENGTH.join(values) if values else b""
    return _header(_UUID, len(values)) + body


def integers(values: Sequence[int]) -> bytes:
    """Encode integers as an `int8[]`."""
    parts = [8] * (2 * len(values))
    parts[1::2] = values
    return _header(_INT8, len(values)) + struct.pack("!" + "iq" * len(values), *parts)


def texts(values: Sequence[str | None]) -> bytes:
    """Encode strings as a `text[]`, with None as NULL."""
    distinct = {value: _text(value) for value in set(values)}
    return _header(_TEXT, len(values)) + b"".join(map(distinct.__getitem__, values))


def of_encoded(kind: str, values: Sequence[bytes | None]) -> bytes:
    """Encode an array of the type `kind` from elements that are already in binary format, with None as NULL."""
    elements = (_NULL if value is None else _LENGTH.pack(len(value)) + value for value in values)
    return _header({"uuid": _UUID, "int8": _INT8, "text": _TEXT}[kind], len(values)) + b"".join(elements)


def once_or_each(values: Sequence[T], array: Callable[[Sequence[T]], bytes]) -> tuple[T | None, bytes]:
    """Encode a column of SQL parameters compactly, as one value if all rows have the same value.

    Returns (value, empty array) in that case, and (None, array of the values) otherwise. A statement reads the pair
    with `coalesce(:one, (:each)[n])`.
    """
    shared = values and values.count(values[0]) == len(values)
    return (values[0], array(())) if shared else (None, array(values))


_ENCODERS: dict[str, Callable[[Sequence[Any]], bytes]] = {"_ids": ids, "_integers": integers, "_texts": texts}
_ROW_SUFFIXES = {"_ids": "_id", "_integers": "", "_texts": ""}


@cache
def takes_arrays(names: tuple[str, ...]) -> bool:
    """Return whether all these parameters are arrays, which means that the statement takes many rows at once."""
    return bool(names) and all(_array_suffix(name) for name in names)


def columns(names: Sequence[str], rows: Sequence[Params]) -> dict[str, list[Any]]:
    """Convert rows of SQL parameters to one list per column, for a statement that takes arrays.

    For example, `[{"job_id": a}, {"job_id": b}]` becomes `{"job_ids": [a, b]}`. `names` lists the arrays to build. A
    name may end in its type: `done_integers` holds the column `done`.
    """
    return {name: list(map(itemgetter(column_of(name)), rows)) for name in names}


def encoded_columns(names: Sequence[str], rows: Sequence[Params]) -> dict[str, bytes]:
    """Transpose rows of parameters into one binary-encoded array per parameter."""
    return {name: _ENCODERS[_array_suffix(name)](values) for name, values in columns(names, rows).items()}


@cache
def column_of(name: str) -> str:
    """Return the singular form of a SQL array parameter's name, for example `job_id` for `job_ids`."""
    suffix = _array_suffix(name)
    return name.removesuffix(suffix) + _ROW_SUFFIXES[suffix]


@cache
def _array_suffix(name: str) -> str:
    return next((suffix for suffix in _ENCODERS if name.endswith(suffix)), "")


def _text(value: str | None) -> bytes:
    if value is None:
        return _NULL
    data = value.encode()
    return _LENGTH.pack(len(data)) + data


def _header(element: int, count: int) -> bytes:
    return _HEADER.pack(1, 1, element, count, 1) if count else _EMPTY.pack(0, 0, element)
