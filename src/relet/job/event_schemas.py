"""Find the fields and values of an event that another version of a flow expected, and this version does not know.

An event that was sent as plain data, such as the body of an HTTP request, often has more keys than the flow needs. Extra
keys alone therefore do not show that the sender has newer code. But a wait is stored with the JSON Schema of the type
that the flow asked for, and a key that this schema declares was meant to be read.

The two schemas are compared at each place in the event, because the same name or value may be known in one place and new
in another.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, cast

import msgspec

from relet.job.shapes import members_of, path_text, readings_of_key
from relet.job.textsafe import one_line


class _Alternative(NamedTuple):
    """One of the types that a schema allows at a place in the event. It is neither a union nor a reference."""

    schema: dict[str, Any]
    definitions: dict[str, Any]
    """The schemas that a `$ref` inside this one can name. A nested pydantic model brings its own."""


def unknown_in_plain_event(text: str, stored_schema: str, own_schema: str, subject: str) -> str:
    """Describe a field or value of the event `text` that only `stored_schema` declares, or return "".

    Return "" too if the two schemas describe different types, and not two versions of one type. `subject` names the
    whole event.
    """
    stored = msgspec.json.decode(stored_schema)
    own = msgspec.json.decode(own_schema)
    has_classes = any(map(_is_record, _objects([stored, own])))
    if has_classes and _class_names(stored).isdisjoint(_class_names(own)):
        return ""
    for kind, path in _unknown(msgspec.json.decode(text), _alternatives(stored, {}), _alternatives(own, {}), []):
        return f"{kind} {one_line(path_text(path))} in {subject}" if path else subject
    return ""


def _unknown(
    value: Any, stored: list[_Alternative], own: list[_Alternative], path: list[str | int]
) -> Iterator[tuple[str, list[str | int]]]:
    """Yield the kind and path of each field or value that `stored` declares and `own` lacks."""
    if type(value) not in (dict, list):
        if _lists(stored, value) and _excludes(own, value):
            yield "the value of", path
        return
    stored = _selected_by_tags(stored, value)
    own = _selected_by_tags(own, value)
    for place, member in members_of(value):
        if isinstance(place, str) and _is_new_key(place, stored, own):
            yield "the value of", [*path, place]
        elif own_member := _member(own, place):
            yield from _unknown(member, _member(stored, place), own_member, [*path, place])
        elif any(place in _fields(each.schema) for each in stored) and any(_is_record(each.schema) for each in own):
            yield "the field", [*path, place]


def _is_new_key(key: str, stored: list[_Alternative], own: list[_Alternative]) -> bool:
    """Return whether a dictionary's key is a value of an enum or `Literal` that only `stored` lists."""
    return any(_lists(_keys(stored), value) and _excludes(_keys(own), value) for value in readings_of_key(key))


def _keys(alternatives: list[_Alternative]) -> list[_Alternative]:
    """Return the types that a dictionary allows for its keys."""
    return [key for each in alternatives for key in _alternatives(each.schema.get("propertyNames"), each.definitions)]


def _alternatives(schema: Any, definitions: dict[str, Any]) -> list[_Alternative]:
    """Resolve the references and unions at the top of a schema."""
    found: list[_Alternative] = []
    followed: set[str] = set()
    pending = [(schema, definitions)]
    while pending:
        part, definitions = pending.pop()
        if not isinstance(part, dict):
            continue
        part = cast("dict[str, Any]", part)
        definitions = definitions | part["$defs"] if "$defs" in part else definitions
        if "$ref" in part:
            if (name := part["$ref"].rpartition("/")[2]) not in followed:
                followed.add(name)
                pending.append((definitions.get(name), definitions))
        elif inner := part.get("anyOf") or part.get("oneOf") or part.get("allOf"):
            pending += [(each, definitions) for each in inner]
        else:
            found.append(_Alternative(part, definitions))
    return found


def _member(alternatives: list[_Alternative], place: str | int) -> list[_Alternative]:
    """Return the types that an object or array allows at this key or index."""
    found: list[_Alternative] = []
    for schema, definitions in alternatives:
        rest = schema.get("items" if isinstance(place, int) else "additionalProperties")
        member = _fields(schema).get(place, rest)
        found += _alternatives({} if member is True else member, definitions)
    return found


def _selected_by_tags(alternatives: list[_Alternative], value: Any) -> list[_Alternative]:
    """Return the classes of a union whose `Literal` and enum fields allow `value`, or all of them if none does."""
    if len(alternatives) < 2:
        return alternatives
    members = dict(members_of(value))
    classes = [each for each in alternatives if _is_record(each.schema)]
    rejected = [
        each
        for each in classes
        if any(_excludes(_member([each], place), members[place]) for place in _fields(each.schema) if place in members)
    ]
    return alternatives if rejected == classes else [each for each in alternatives if each not in rejected]


def _fields(schema: dict[str, Any]) -> dict[str | int, Any]:
    """Return the schemas of a class's fields by name, or by index if the class is written as an array."""
    return schema.get("properties") or dict(members_of(schema.get("prefixItems")))


def _is_record(schema: dict[str, Any]) -> bool:
    return "properties" in schema or ("prefixItems" in schema and "title" in schema)


def _choices(alternatives: list[_Alternative]) -> Iterator[Any]:
    for schema, _ in alternatives:
        yield from [schema["const"]] if "const" in schema else schema.get("enum", ())


def _lists(alternatives: list[_Alternative], value: Any) -> bool:
    # Compare the types too, because `True == 1`.
    return any(type(choice) is type(value) and choice == value for choice in _choices(alternatives))


def _excludes(alternatives: list[_Alternative], value: Any) -> bool:
    """Return whether an enum or `Literal` lists values of the same type as `value`, but not `value` itself."""
    return type(value) in map(type, _choices(alternatives)) and not _lists(alternatives, value)


def _objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield all JSON objects in `value`, at any depth."""
    if isinstance(value, dict):
        yield cast("dict[str, Any]", value)
    for _, member in members_of(value):
        yield from _objects(member)


def _class_names(schema: Any) -> set[str]:
    classes = (part for part in _objects(schema) if _is_record(part) or "enum" in part)
    return {part["title"] for part in classes if isinstance(part.get("title"), str)}
