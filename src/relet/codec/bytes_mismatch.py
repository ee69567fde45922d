"""Detect that one task's result would change between bytes and text when another task takes it as an argument.

Bytes are stored as Base64 text, so the stored JSON cannot tell the two apart. The two type hints can.
"""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import Any, NamedTuple

from relet.codec.pydantic_types import is_model
from relet.codec.roundtrip import Difference
from relet.codec.shapes import Shape, alternatives_of, matching, members_of, path_text
from relet.introspection.pydantic import has_validators_or_serializers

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
