"""Find the fields and values of an event that another version of a flow expected, and this version does not know.

An event that was sent as plain data, such as the body of an HTTP request, often has more keys than the flow needs. Extra
keys alone therefore do not show that the sender has newer code. But a wait is stored with the JSON Schema of the type
that the flow asked for, and a key that this schema declares was meant to be read.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

import msgspec

from relet.job.textsafe import one_line

_Declaration = tuple[str, str | int]
"""A field as ("field", its name), or a value of an enum or `Literal` as ("value", the value)."""


def unknown_in_plain_event(text: str, stored_schema: str, own_schema: str) -> str:
    """Describe a field or value of the event `text` that only `stored_schema` declares, or return "".

    Return "" too if the two schemas describe different types, and not two versions of one type.
    """
    stored = msgspec.json.decode(stored_schema)
    own = msgspec.json.decode(own_schema)
    if _class_names(stored).isdisjoint(_class_names(own)) and not ("enum" in stored and "enum" in own):
        return ""
    unknown = set(_declared(stored)) - set(_declared(own))
    used = _used(msgspec.json.decode(text))
    return next((f"the {kind} {one_line(str(name))}" for kind, name in used if (kind, name) in unknown), "")


def _objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield all JSON objects in `value`, at any depth."""
    if isinstance(value, dict):
        members = cast("dict[str, Any]", value)
        yield members
        value = list(members.values())
    if isinstance(value, list):
        for member in cast("list[Any]", value):
            yield from _objects(member)


def _class_names(schema: Any) -> set[str]:
    classes = (part for part in _objects(schema) if "properties" in part or "enum" in part)
    return {part["title"] for part in classes if isinstance(part.get("title"), str)}


def _declared(schema: Any) -> Iterator[_Declaration]:
    for part in _objects(schema):
        yield from (("field", name) for name in part.get("properties", ()))
        values = [*part.get("enum", ()), part.get("const")]
        yield from (("value", value) for value in values if isinstance(value, (str, int)))


def _used(value: Any) -> Iterator[_Declaration]:
    if isinstance(value, dict):
        for name, member in cast("dict[str, Any]", value).items():
            yield "field", name
            yield from _used(member)
    elif isinstance(value, list):
        for member in cast("list[Any]", value):
            yield from _used(member)
    elif isinstance(value, (str, int)):
        yield "value", value
