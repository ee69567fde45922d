"""Copy the arguments of a call, so that later changes to the caller's objects do not reach its job."""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from relet.codec import Codec

_IMMUTABLE_TYPES = frozenset[type](
    (str, int, float, bool, type(None), bytes, UUID, Decimal, date, datetime, time, timedelta)
)


def snapshot(
    codec: Codec, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_partial: bool = False
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return a deep copy of the arguments. With `is_partial`, the task's first argument may be missing.

    Objects that cannot be serialized are not copied. A step of a flow may take a client or a connection, and an
    enqueue reports the error itself.
    """
    if not kwargs and _IMMUTABLE_TYPES.issuperset(map(type, args)):
        return args, kwargs
    try:
        return tuple(map(_copy_plain, args)), _copy_plain(kwargs)
    except (TypeError, RecursionError):
        pass
    for lacks_first in (True, False) if is_partial else (False,):
        with suppress(Exception):  # Encoding and copying call the user's own classes.
            (codec.without_input if lacks_first else codec).encode_args(args, kwargs)
            return deepcopy((args, kwargs))
    return args, kwargs


def _copy_plain(value: Any) -> Any:
    """Copy nested lists and dictionaries faster than `deepcopy` does. Raises TypeError for other mutable types."""
    kind: type = type(value)  # pyright: ignore[reportUnknownVariableType]  the type of any value
    if kind in _IMMUTABLE_TYPES:
        return value
    if kind is dict:
        return {key: _copy_plain(member) for key, member in value.items()}
    if kind is list:
        return [_copy_plain(member) for member in value]
    raise TypeError(kind)
