"""Find the fields in plain JSON that a type hint does not declare.

When msgspec and pydantic decode JSON, they silently drop such fields. A worker with older code would then run a job
with part of its arguments missing.

Comparing the JSON with a `Shape` is usually enough. Pydantic also allows unions of classes without a tag, in which only
decoding shows which class takes a value. In that case, `model_probes.py` decodes the outermost model as a test. It does
the same if a field is given under its Python name, although pydantic reads only its alias.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from relet.job.model_probes import (
    class_handles,
    find_dropped_field,
    find_refused_in_model,
    is_read_by_validator,
    is_refused_by_model,
)
from relet.job.shapes import (
    Shape,
    declared_members,
    has_required_fields,
    is_checked,
    matching,
    members_of,
    parsed_if_embedded,
    possible_types,
)

_Path = list[str | int]


def find_unknown_field(shape: Shape, value: Any, classes: Collection[str] | None = None) -> _Path | None:
    """Return the path to the first field in `value` that the expected type does not declare, or None.

    If `classes` is given, only the classes with these names are checked.
    """
    return _find(shape, value, classes, None)


def find_refused_field(shape: Shape, value: Any, classes: Collection[str] | None = None) -> _Path | None:
    """Return the path to a field that may be new, in a value that every class of a pydantic union refuses, or None.

    For example, one class forbids the field, and another declares it but refuses the rest of the value. Such a value
    may also be simply invalid, so call this only after decoding has failed and `find_unknown_field` has found nothing.
    """
    if shape.model is not None:
        return find_refused_in_model(shape, value, classes)
    if shape.alternatives:
        return next(filter(None, (find_refused_field(each, value, classes) for each in shape.alternatives)), None)
    for place, member in members_of(value) if matching(shape, value) else ():
        inner = shape.members.get(place, shape.rest)
        if inner is not None and (path := find_refused_field(inner, member, classes)):
            return [place, *path]
    return None


def _find(shape: Shape, value: Any, classes: Collection[str] | None, undecided: list[Shape] | None) -> _Path | None:
    """Implement `find_unknown_field`.

    Inside a pydantic model, `undecided` collects the shapes that need a test: the unions in which only some of the
    classes declare all of the value's fields, and the classes with a key for which `_needs_test` is true. It is None
    outside of a model.
    """
    if (rebuild := shape.rebuild) is not None and value is not None:
        # Decoding this value needs the missing class, so it should exist by now.
        vars(shape).update(vars(rebuild()), rebuild=None)
    if shape.model is not None and undecided is None:
        undecided = []
        path = _find(shape, value, classes, undecided)
        needs_test = is_read_by_validator(shape.model, value, path) if path else bool(undecided)
        return find_dropped_field(shape, value, classes) if needs_test else path
    if shape.alternatives:
        return _find_in_union(shape, value, classes, undecided)
    if shape.kind is not type(value):
        return None
    declared = declared_members(shape, value)
    for place, member in members_of(value):
        inner = declared.get(place, shape.rest)
        if inner is None:
            if undecided is not None and _needs_test(shape, place):
                undecided.append(shape)
            elif is_checked(shape, classes) and not class_handles(shape.cls, value, place):
                return [place]
            continue
        may_hold_json = undecided is not None and type(member) is str and inner.kind is not str
        content = parsed_if_embedded(inner, member) if may_hold_json else member
        if type(content) in (dict, list) and (path := _find(inner, content, classes, undecided)):
            return [place, *path]
    return None


def _needs_test(shape: Shape, key: str | int) -> bool:
    """Return whether only decoding can show that a class inside a pydantic model drops this undeclared key."""
    # Pydantic writes a named tuple as an array, so an object may be the format of a custom serializer. If the key is
    # new instead, pydantic refuses it, and `find_refused_field` finds it.
    is_tuple_as_object = shape.kind is dict and shape.cls is not None and issubclass(shape.cls, tuple)
    return is_tuple_as_object or key in shape.unread_names


def _find_in_union(
    union: Shape, value: Any, classes: Collection[str] | None, undecided: list[Shape] | None
) -> _Path | None:
    if undecided is None:
        # Outside of a model, at most one member can take the value. `matching` would skip a `RootModel` for its content.
        members = (each for each in union.alternatives if each.model is not None or matching(each, value))
        return next(filter(None, (_find(each, value, classes, None) for each in members)), None)
    found = {each: _find(each, value, classes, undecided) for each in possible_types(union, value)}
    # Pydantic allows a union of classes without a tag. A class that refuses the value cannot keep its fields.
    if _disagree(found.values()):
        found = {each: path for each, path in found.items() if has_required_fields(each, value)}
    if _disagree(found.values()):
        found = {each: path for each, path in found.items() if not is_refused_by_model(each.cls, value)}
    if _disagree(found.values()):
        undecided.append(union)
        return None
    return max(filter(None, found.values()), key=len, default=None)


def _disagree(paths: Collection[_Path | None]) -> bool:
    return any(paths) and not all(paths)
