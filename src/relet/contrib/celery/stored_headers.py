"""Leave out of a stored message the headers that can be derived, and restore them for the worker.

Workers of earlier releases restore nothing. Celery reads an empty header and a missing one alike. Without `argsrepr`
it shows nothing or the plain `repr` of the arguments, so only a header that equals that `repr` is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

MAX_REPR_CHARS = 1024
"""Celery's own limit. It also applies to the `repr` of arguments that an operator has edited."""

_EMPTY_HEADERS = dict.fromkeys(("shadow", "eta", "expires", "group", "group_index", "parent_id", "stamped_headers"))
_REPRS: dict[str, tuple[str, Callable[[list[Any], dict[str, Any]], str]]] = {
    "tuple": ("argsrepr", lambda args, _: repr(tuple(args))),
    "list": ("argsrepr", lambda args, _: repr(args)),
    "dict": ("kwargsrepr", lambda _, kwargs: repr(kwargs)),
}
"""The header and the function for each kind of `repr`. The names are stored."""
_CALL = msgspec.json.Decoder(tuple[list[Any], dict[str, Any], msgspec.Raw])


def without_empty_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers, except for those of Celery's own that have no value."""
    return {name: value for name, value in headers.items() if value is not None or name not in _EMPTY_HEADERS}


def remove_reprs(headers: dict[str, Any], body: bytes) -> tuple[str, ...]:
    """Remove the headers that only repeat the arguments in this JSON body, and return their kinds."""
    args, kwargs, _ = _CALL.decode(body)
    removed: list[str] = []
    for kind, (name, make_repr) in _REPRS.items():
        text = headers.get(name)
        # Celery ends a shortened text with dots. The check spares large arguments their `repr`.
        is_whole = isinstance(text, str) and len(text) <= MAX_REPR_CHARS and "..." not in text[-16:]
        if is_whole and text == make_repr(args, kwargs):
            del headers[name]
            removed.append(kind)
    return tuple(removed)


def restore_headers(headers: dict[str, Any], reprs: Sequence[str], body: bytes) -> dict[str, Any]:
    """Return the headers as they were sent. `reprs` are the kinds that `remove_reprs` has returned."""
    if "id" not in headers:  # Celery has not sent this job.
        return headers
    restored = _EMPTY_HEADERS | headers
    if reprs:
        args, kwargs, _ = _CALL.decode(body)
        for name, make_repr in map(_REPRS.__getitem__, reprs):
            restored[name] = make_repr(args, kwargs)[:MAX_REPR_CHARS]
    return restored
