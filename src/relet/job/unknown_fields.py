"""Find the fields in plain JSON that a type hint does not declare.

When msgspec and pydantic decode JSON, they silently drop such fields. A worker with older code would then run a job
with part of its arguments missing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from copy import copy
from typing import Any

import msgspec

from relet.job.payload import DUMP_MODES
from relet.job.roundtrip import equal
from relet.job.shapes import Shape, declared_members, is_checked, matching, members_of
from relet.job.type_hints import decode_hook, is_model

_Path = list[str | int]

_PROBE = [[{"probe": None}]]
"""A value that practically no field accepts, unless the field accepts every value."""


def find_unknown_field(shape: Shape, value: Any, classes: Collection[str] | None = None) -> _Path | None:
    """Return the path to the first field in `value` that the expected type does not declare, or None.

    If `classes` is given, only the classes with these names are checked.
    """
    return _find(shape, value, classes, None)


def _find(shape: Shape, value: Any, classes: Collection[str] | None, undecided: list[Shape] | None) -> _Path | None:
    """Implement `find_unknown_field`.

    Inside a pydantic model, `undecided` collects the unions in which only some of the classes declare all of the
    value's fields. It is None outside of a model.
    """
    if (rebuild := shape.rebuild) is not None and value is not None:
        # Decoding this value needs the missing class, so it should exist by now.
        vars(shape).update(vars(rebuild()), rebuild=None)
    if shape.model is not None and undecided is None:
        unions: list[Shape] = []
        return _find(shape, value, classes, unions) or (_find_dropped_field(shape, value, classes) if unions else None)
    if shape.alternatives:
        return _find_in_union(shape, value, classes, undecided)
    if shape.kind is not type(value):
        return None
    declared = declared_members(shape, value)
    for place, member in members_of(value):
        inner = declared.get(place, shape.rest)
        if inner is None:
            if is_checked(shape, classes) and not _class_handles(shape.cls, value, place):
                return [place]
        elif type(member) in (dict, list) and (path := _find(inner, member, classes, undecided)):
            return [place, *path]
    return None


def _find_in_union(
    union: Shape, value: Any, classes: Collection[str] | None, undecided: list[Shape] | None
) -> _Path | None:
    if undecided is None:
        # Outside of a model, at most one member can take the value. `matching` would skip a `RootModel` for its content.
        members = (each for each in union.alternatives if each.model is not None or matching(each, value))
        return next(filter(None, (_find(each, value, classes, None) for each in members)), None)
    found = {each: _find(each, value, classes, undecided) for each in matching(union, value)}
    # Pydantic allows a union of classes without a tag. A class that refuses the value cannot keep its fields.
    if _disagree(found.values()):
        found = {
            each: path for each, path in found.items() if not any(keys.isdisjoint(value) for keys in each.required)
        }
    if _disagree(found.values()):
        found = {each: path for each, path in found.items() if not _is_refused_by_model(each.cls, value)}
    if _disagree(found.values()):
        undecided.append(union)
        return None
    return max(filter(None, found.values()), key=len, default=None)


def _disagree(paths: Collection[_Path | None]) -> bool:
    return any(paths) and not all(paths)


def _is_refused_by_model(cls: Any, value: Any) -> bool:
    try:
        if is_model(cls):
            decode_hook(cls, value)
    except Exception:  # noqa: BLE001  the user's validators may raise anything
        return True
    return False


def _find_dropped_field(shape: Shape, value: Any, classes: Collection[str] | None) -> _Path | None:
    """Return the path to a field that a pydantic model drops, because it picks a class without it from a union.

    The choice depends on the types of the values, on validators and on `union_mode`, so only decoding can show it.
    """
    try:
        model = decode_hook(shape.model, value)
        paths = list(_undeclared_by_any({shape}, value, classes))
        # Testing a field decodes the whole model again, so first rule out the fields that the model writes back.
        for options in DUMP_MODES:
            if paths:
                written = model.model_dump(mode="json", warnings=False, **options)
                paths = [path for path in paths if not _contains(written, path)]
    except Exception:  # noqa: BLE001  an invalid value is reported later, when it is decoded
        return None
    return next((path for path in paths if _has_no_effect(model, value, path)), None)


def _undeclared_by_any(shapes: Iterable[Shape], value: Any, classes: Collection[str] | None) -> Iterator[_Path]:
    """Yield the path to each field that at least one of the types that may take `value` does not declare."""
    options = {each for shape in shapes for each in matching(shape, value)}
    for place, member in members_of(value):
        inner = {each: declared_members(each, value).get(place, each.rest) for each in options}
        is_ignored_on_purpose = any(each.cls and each.rest and place not in each.members for each in options)
        if not is_ignored_on_purpose and any(is_checked(each, classes) for each in options if inner[each] is None):
            yield [place]
        if type(member) in (dict, list):
            yield from ([place, *path] for path in _undeclared_by_any(filter(None, inner.values()), member, classes))


def _contains(value: Any, path: _Path) -> bool:
    try:
        for place in path:
            value = value[place]
    except (LookupError, TypeError):
        return False
    return True


def _has_no_effect(model: Any, value: Any, path: _Path) -> bool:
    """Return whether `value` is still decoded to `model` if the field at `path` is changed."""
    cls: Any = model.__class__
    with suppress(Exception):  # If the model refuses the changed field, it reads that field.
        probed = decode_hook(cls, _with_probe(value, path))
        if equal(model, decode_hook(cls, value)):
            return equal(model, probed)
        # A default such as `uuid4` makes every instance different, so compare only the fields that were given.
        return equal(model.model_dump(exclude_unset=True), probed.model_dump(exclude_unset=True))
    return False


def _with_probe(value: Any, path: _Path) -> Any:
    if not path:
        return _PROBE
    changed = copy(value)
    changed[path[0]] = _with_probe(value[path[0]], path[1:])
    return changed


def _class_handles(cls: Any, value: Any, key: str | int) -> bool:
    """Return whether the user's class accepts the JSON field `key` even though it does not declare that field.

    For example, a custom validator may read the field, or a custom serializer may write it.
    """
    with suppress(Exception):  # If the user's validator raises, assume that the class does not accept the field.
        # For an attrs class, msgspec also encodes attributes that are not declared as fields.
        if hasattr(cls, "__attrs_attrs__"):
            declared = getattr(cls, str(key), None)
            if isinstance(declared, property) or callable(declared):  # These are never encoded.
                return False
            return hasattr(cls, str(key)) or hasattr(msgspec.convert(value, cls, dec_hook=decode_hook), str(key))
        if is_model(cls):
            return _model_handles(cls, value, key)
    return False


def _model_handles(cls: Any, value: dict[str, Any], key: str | int) -> bool:
    """Return whether a pydantic model uses the JSON field `key`, although it does not declare that field.

    A custom serializer may write the field, or a validator may read it.
    """
    model = decode_hook(cls, value)
    if any(key in model.model_dump(mode="json", **options) for options in DUMP_MODES):
        return True
    try:
        without = decode_hook(cls, {name: member for name, member in value.items() if name != key})
    except ValueError:
        return True
    return not equal(model.model_dump(exclude_unset=True), without.model_dump(exclude_unset=True))
