"""Compare JSON with a type hint, to find what decoding would drop, round or misread.

- Stored JSON may have fields and values that another version of the code has written.
- Decoders silently round in two cases. They turn any integer into a `float`, and pydantic reads a number for a
  `Decimal` through a float.
- One task's result may change between bytes and text when another task takes it as an argument. Bytes are stored as
  Base64 text, so the stored JSON cannot tell the two apart. The two type hints can.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec

from relet.codec.payload import WrittenNumber, decode_exactly, json_hook
from relet.codec.pydantic_types import is_model
from relet.codec.roundtrip import Difference, rounding_message
from relet.codec.shapes import Shape, alternatives_of, container_for, matching, members_of, parts_of, path_text
from relet.formats.envelope import PREFIX
from relet.formats.textsafe import one_line
from relet.introspection.pydantic import has_validators_or_serializers

# ── Unknown fields and values ──


_Steps = list[str | int]

_FINGERPRINT_CHARS = 12
_INTEGER_KEY = re.compile(r"-?[0-9]{1,20}")


class Unknown(NamedTuple):
    """A field that its class forbids, or a value that its enum or `Literal` does not list."""

    steps: _Steps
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
    return {
        path_text(path): one_line(name.removeprefix(".")) for path, name, _ in _ignored(shape, _parse(text), [], "")
    }


def find_dropped_fields(shape: Shape, text: str) -> dict[str, str]:
    """Find the same keys as `find_ignored_fields`, and tell which of them may have been renamed.

    The result maps a name such as `lines[*].note` to a field that the same object lacks, or to "" if it lacks none.
    """
    found = sorted((name, lacking) for _, name, lacking in _ignored(shape, _parse(text), [], ""))
    return {one_line(name.removeprefix(".")): lacking for name, lacking in found}


def _ignored(hint: Shape, value: Any, path: _Steps, name: str) -> Iterator[tuple[_Steps, str, str]]:
    if (shape := container_for(hint, value)) is None:
        return
    for place, member in members_of(value):
        inner_name = f"{name}.{place}" if shape.is_record else f"{name}[*]"
        if (inner := shape.members.get(place, shape.rest)) is not None:
            yield from _ignored(inner, member, [*path, place], inner_name)
        elif not shape.forbids_extras:
            present = {key for key, _ in members_of(value)}
            yield (
                [*path, place],
                inner_name,
                next((str(keys[0]) for keys in shape.fields if present.isdisjoint(keys)), ""),
            )


def find_unknown(shape: Shape, text: str) -> Unknown | None:
    """Find a forbidden field or an unlisted value in the JSON, which newer code may accept.

    Call this only after decoding has failed, because a type may accept more than it declares.
    """
    with suppress(RecursionError):
        return next(_unknown(shape, _parse(text), []), None)
    return None


def _unknown(shape: Shape, value: Any, path: _Steps) -> Iterator[Unknown]:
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


# ── Rounded numbers ──


_Path = tuple[str | int, ...]
_Replace = Callable[[Any, set[type | None], _Path], Any]
"""Takes a number, the types that the hint allows in its place, and its path. Returns the number's replacement."""

_DIGITS_AS_ZEROS = bytes(ord("0") if chr(n) in "0123456789" else n if chr(n) in '."' else ord(" ") for n in range(256))
_LONG_INTEGER = b" " + b"0" * 16
_FRACTION = re.compile(r"[:,\[]\s*-?[0-9]+[.eE]")
_INVALID_JSON = (msgspec.DecodeError, ValueError, RecursionError)
_NUMBERS = (int, float, WrittenNumber)


def find_rounded_integer(shape: Shape, text: str) -> Difference | None:
    """Find an integer in a JSON text that would be rounded, because the type hint asks for a float."""
    # A float holds every integer of up to 15 digits. This search is many times faster than a regular expression.
    if _LONG_INTEGER not in f" {text}".encode(errors="replace").translate(_DIGITS_AS_ZEROS):
        return None
    found: list[Difference] = []

    def check(number: Any, kinds: set[type | None], path: _Path) -> Any:
        if type(number) is int and float in kinds and kinds.isdisjoint((int, Decimal, None)) and _is_rounded(number):
            found.append((path_text(list(path)), rounding_message(number)))
        return number

    with suppress(*_INVALID_JSON):  # Invalid JSON is reported when it is decoded.
        _replace_numbers(shape, msgspec.json.decode(text), check)
    return found[0] if found else None


def _is_rounded(number: int) -> bool:
    # JavaScript and Go write a large float as its shortest digits followed by zeros, such as 1152921504606847000 for
    # 2.0**60. Such a number arrives as the float that was sent.
    with suppress(OverflowError):
        return number not in (float(number), Decimal(repr(float(number))))
    return True


def with_quoted_decimals(shape: Shape, text: str) -> str:
    """Write the numbers that are meant for a `Decimal` as JSON strings, from which pydantic reads every digit.

    Invalid JSON is returned unchanged.
    """
    if _survives_parsing(text) or not _FRACTION.search(f",{text}"):
        return text

    def quote(number: Any, kinds: set[type | None], _path: _Path) -> Any:
        is_decimal = Decimal in kinds and kinds <= {Decimal, int, type(None), list, dict}
        return number.text if is_decimal and isinstance(number, WrittenNumber) else number

    with suppress(*_INVALID_JSON):
        return msgspec.json.encode(_replace_numbers(shape, decode_exactly(text), quote), enc_hook=json_hook).decode()
    return text


def _survives_parsing(text: str) -> bool:
    """Return whether an ordinary parser keeps every digit of a JSON text, as it does if Python values were encoded."""
    try:
        return msgspec.json.encode(msgspec.json.decode(text)) == text.rstrip().encode()
    except _INVALID_JSON:
        return False


def with_plain_floats(shape: Shape, value: Any) -> Any:
    """Replace each `WrittenNumber` with a plain float, except where the type hint allows any value."""

    def plain(number: Any, kinds: set[type | None], _path: _Path) -> Any:
        return number if type(number) is int or kinds <= {None, type(None)} else float(number)

    return _replace_numbers(shape, value, plain)


def _replace_numbers(shape: Shape, value: Any, replace: _Replace, path: _Path = ()) -> Any:
    if type(value) in _NUMBERS:
        return replace(value, {each.kind for each in alternatives_of(shape)}, path)
    if (container := container_for(shape, value)) is None:
        return value
    members = dict(members_of(value))
    for place, member in members.items():
        if inner := container.members.get(place, container.rest):
            members[place] = _replace_numbers(inner, member, replace, (*path, place))
    return members if container.kind is dict else list(members.values())


# ── Bytes and text ──


ANY_VALUE: Any = object()
"""Stands for a result that does not exist yet, and so may be any value that its type hint allows."""

_STRINGS = (str, bytes, Decimal)
"""The kinds of `Shape` that are JSON strings."""
_BYTES_AS_TEXT = "bytes would arrive as Base64 text; use bytes in both type hints, or return text"
_TEXT_AS_BYTES = "text would be decoded as Base64; use str in both type hints, or return bytes"


class _Side(NamedTuple):
    """A part of the result's or the parameter's type hint."""

    shape: Shape
    in_model: bool = False

    @property
    def is_base64(self) -> bool:
        # Pydantic writes and reads bytes as UTF-8 text.
        return self.shape.kind is bytes and not self.in_model

    def member(self, place: str | int | None) -> _Side | None:
        """Return the hint of a member, or None if it is unknown. The place None stands for any undeclared member."""
        cls = self.shape.cls
        inner = self.shape.rest if place is None else self.shape.members.get(place, self.shape.rest)
        if inner is None or (is_model(cls) and _may_convert(cls, place)):
            return None
        return _Side(inner, self.in_model or is_model(cls))


def find_bytes_mismatch(result: Shape, parameter: Shape, name: str, value: Any = ANY_VALUE) -> Difference | None:
    """Find a place where `result` has bytes and the parameter `name` has text, or the other way round.

    `value` is the result as plain JSON, if it exists. Only the places that it fills are then compared.
    """
    return _find(_Side(result), _Side(parameter), value, [name], set())


def _find(
    sent: _Side, received: _Side, value: Any, path: list[str | int], seen: set[tuple[_Side, _Side, int]]
) -> Difference | None:
    if (sent, received, id(value)) in seen:
        return None
    seen.add((sent, received, id(value)))
    for shape in _possible(sent.shape, value):
        found = [
            _compare(sent._replace(shape=shape), received._replace(shape=other), value, path, seen)
            for other in alternatives_of(received.shape)
            if _can_read(other, shape)
        ]
        if found and all(found):
            return found[0]
    return None


def _compare(
    sent: _Side, received: _Side, value: Any, path: list[str | int], seen: set[tuple[_Side, _Side, int]]
) -> Difference | None:
    if sent.shape.kind in _STRINGS:
        if sent.is_base64 == received.is_base64:
            return None
        return path_text(path), _BYTES_AS_TEXT if sent.is_base64 else _TEXT_AS_BYTES
    for place, member in _places(sent.shape, received.shape, value):
        one, other = sent.member(place), received.member(place)
        member_path = path if place is None else [*path, place]
        if one and other and (found := _find(one, other, member, member_path, seen)):
            return found
    return None


def _possible(shape: Shape, value: Any) -> list[Shape]:
    """Return the members of a union that the result may have."""
    if value is ANY_VALUE:
        return alternatives_of(shape)
    if isinstance(value, str):
        return [each for each in alternatives_of(shape) if each.kind in _STRINGS]
    return matching(shape, value)


def _can_read(reader: Shape, writer: Shape) -> bool:
    if writer.kind in _STRINGS:
        return reader.kind in _STRINGS
    return reader.kind is writer.kind and all(
        any(tag in allowed for tag in writer.tags[place])
        for place, allowed in reader.tags.items()
        if place in writer.tags
    )


def _places(sent: Shape, received: Shape, value: Any) -> Iterator[tuple[str | int | None, Any]]:
    if value is ANY_VALUE:
        yield from ((place, ANY_VALUE) for place in (*sent.members, *received.members, None))
    else:
        yield from members_of(value)


def _may_convert(model: Any, place: str | int | None) -> bool:
    """Return whether a pydantic model may encode or decode a field in its own way, for example as Base64."""
    fields = model.model_fields.items()
    return bool(
        model.model_config.keys() & {"ser_json_bytes", "val_json_bytes", "json_encoders"}
        or has_validators_or_serializers(model)
        or any(
            field.metadata or "Annotated[" in repr(field.annotation)
            for name, field in fields
            if place in (name, field.alias, field.validation_alias, field.serialization_alias)
        )
    )
