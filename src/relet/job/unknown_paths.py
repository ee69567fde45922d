"""Locate the fields and enum values in stored JSON that this version of a task does not know."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from relet.job import trailer
from relet.job.envelope import PREFIX
from relet.job.shapes import Shape, members_of, path_text
from relet.job.textsafe import one_line
from relet.job.unknown_choices import find_stripped_bits, find_unknown_choice
from relet.job.unknown_fields import find_refused_field, find_unknown_field

EXTRA_KEYS = "extra_keys"
"""A marker on a stored result, set if the task's dictionary or JSON had more keys than its return type declares.

When Relet later decodes a result and finds an unknown key, it normally assumes that a newer version of the task wrote
it. With this marker, Relet just ignores the key.
"""
_DECODE_ERRORS = (msgspec.DecodeError, ValueError, RecursionError)


def unknown_path(shape: Shape, text: str, classes: Collection[str] | None = None) -> str:
    """Return the path of the first field in the JSON that the type hint does not declare, or ""."""
    if text.startswith(PREFIX):  # The value could not be decrypted, and its key `$encrypted` is not a new field.
        return ""
    try:
        value = msgspec.json.decode(text)
        if text.endswith(trailer.END):
            value = _without_marked_results(value, trailer.read(text))
        path = find_unknown_field(shape, value, classes)
    except _DECODE_ERRORS:
        return ""  # The invalid JSON is reported later, when it is decoded.
    return "" if path is None else one_line(path_text(path)) or '""'


def _without_marked_results(value: Any, details: trailer.Details) -> Any:
    """Replace each result that has the marker `EXTRA_KEYS` with None. In a chain, results are part of the arguments."""
    if EXTRA_KEYS in details:
        return None
    if details and type(value) in (dict, list):
        for place, member in members_of(value):
            value[place] = _without_marked_results(member, details.get(f".{place}", {}))
    return value


def marked_result_paths(text: str) -> list[str]:
    """Return the path of each result in a job's arguments that has the marker `EXTRA_KEYS`."""
    return [path_text(path) for path in _marked_paths(trailer.read(text), [])] if text.endswith(trailer.END) else []


def _marked_paths(details: trailer.Details, path: list[str | int]) -> Iterator[list[str | int]]:
    if EXTRA_KEYS in details:
        yield path
        return
    for key, inner in details.items():
        if key.startswith("."):
            # A result is a whole argument or an item of a list, so a number on the way to it is an index.
            step = key[1:]
            yield from _marked_paths(inner, [*path, int(step) if step.isdecimal() else step])


def unknown_choice_path(shape: Shape, text: str, classes: Collection[str] | None = None) -> str | None:
    """Return the path of the first value in the JSON that its enum or `Literal` does not list, or None.

    A field that may be the reason why every class of a union refuses a value counts as such a value too.
    """
    if text.startswith(PREFIX):  # The value could not be decrypted.
        return None
    try:
        value = msgspec.json.decode(text)
        if (path := find_unknown_choice(shape, value, classes)) is None:
            path = find_refused_field(shape, value, classes)
    except _DECODE_ERRORS:
        return None
    return None if path is None else one_line(path_text(path))


def stripped_bits_path(shape: Shape, text: str) -> str | None:
    """Return the path of the first `enum.Flag` in the JSON that would lose a bit when it is decoded, or None."""
    try:
        path = find_stripped_bits(shape, msgspec.json.decode(text))
    except _DECODE_ERRORS:
        return None
    return None if path is None else one_line(path_text(path))
