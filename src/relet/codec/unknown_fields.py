"""Compare stored JSON with a type hint, to find the fields and values that another version of the code has written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from relet.codec.shapes import Shape, alternatives_of, container_for, matching, members_of, parts_of, path_text
from relet.formats.envelope import PREFIX
from relet.formats.textsafe import one_line

_Path = list[str | int]

_FINGERPRINT_CHARS = 12
_INTEGER_KEY = re.compile(r"-?[0-9]{1,20}")


class Unknown(NamedTuple):
    """A field that its class forbids, or a value that its enum or `Literal` does not list."""

    steps: _Path
    item: Any
    """The name of the field, or the value."""
    is_field: bool = False

    @property
    def path(self) -> str:
        """The place in the JSON, such as `order.lines[3].sku`. It is empty for the whole value."""
        return one_line(path_text(self.steps))


def fingerprint_of(arguments: Shape) -> str | None:
    """Return a short hash of the stored field names of the classes in a task's parameters, or None if there are none.

    Fingerprints are stored, so the same classes must give the same hash in every release.
    """
    from hashlib import sha256  # Imported here, because it would slow down the start of every command.

    classes = [each for each in parts_of(arguments) if each is not arguments and each.is_record]
    names = sorted(sorted(map(str, each.members)) for each in classes)
    return sha256(msgspec.json.encode(names)).hexdigest()[:_FINGERPRINT_CHARS] if names else None


def find_ignored_fields(shape: Shape, text: str) -> dict[str, str]:
    """Find the keys in the JSON that their class would silently drop.

    The result maps the path of each key, such as `lines[3].note`, to a name that is the same for all items of a list or
    dictionary, such as `lines[*].note`. A model that sets `extra` explicitly has no such keys.
    """
    return {path_text(path): one_line(name.removeprefix(".")) for path, name in _ignored(shape, _parse(text), [], "")}


def _ignored(hint: Shape, value: Any, path: _Path, name: str) -> Iterator[tuple[_Path, str]]:
    if (shape := container_for(hint, value)) is None:
        return
    for place, member in members_of(value):
        inner_name = f"{name}.{place}" if shape.is_record else f"{name}[*]"
        if (inner := shape.members.get(place, shape.rest)) is not None:
            yield from _ignored(inner, member, [*path, place], inner_name)
        elif not shape.forbids_extras:
            yield [*path, place], inner_name


def find_unknown(shape: Shape, text: str) -> Unknown | None:
    """Find a forbidden field or an unlisted value in the JSON, which newer code may accept.

    Call this only after decoding has failed, because a type may accept more than it declares.
    """
    with suppress(RecursionError):
        return next(_unknown(shape, _parse(text), []), None)
    return None


def _unknown(shape: Shape, value: Any, path: _Path) -> Iterator[Unknown]:
    options = alternatives_of(shape)
    if type(value) not in (dict, list):
        # A value of the wrong JSON type, such as a number among strings, is invalid and not merely unknown.
        listing = [each for each in options if type(value) in map(type, each.choices)]
        if listing and not any(_lists(each, value) for each in listing):
            yield Unknown(path, value)
        return
    # If no class of a union has the value's tag, that tag is found below as an unlisted value.
    for each in matching(shape, value) or [each for each in options if each.kind is type(value)]:
        for place, member in members_of(value):
            inner_path = [*path, place]
            if each.key is not None:
                yield from _unknown(each.key, _typed_key(each.key, str(place)), inner_path)
            if (inner := each.members.get(place, each.rest)) is not None:
                yield from _unknown(inner, member, inner_path)
            elif each.forbids_extras:
                yield Unknown(inner_path, place, is_field=True)


def _lists(shape: Shape, value: Any) -> bool:
    if shape.bits is None or type(value) is not int:
        return value in shape.choices
    return value < 0 or not value & ~shape.bits  # A negative number stands for all bits except some.


def _typed_key(shape: Shape, key: str) -> str | int:
    """Return the value that a key of a JSON object stands for. JSON writes an integer key as a string."""
    return int(key) if shape.kind is int and _INTEGER_KEY.fullmatch(key) else key


def _parse(text: str) -> Any:
    """Parse stored JSON. Return None if it is encrypted or invalid, which the decoder reports."""
    with suppress(msgspec.DecodeError, ValueError, RecursionError):
        return None if text.startswith(PREFIX) else msgspec.json.decode(text)
    return None
