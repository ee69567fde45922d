"""Find out how a user's class treats a field that it does not declare, by decoding a value as a test.

A type hint does not show which class pydantic picks from a union without a tag, or which keys a validator reads.
`unknown_fields.py` calls these functions only in such cases, because each test decodes the whole model again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from copy import copy
from functools import reduce
from operator import getitem, itemgetter
from typing import Any, NamedTuple

import msgspec

from relet.job.payload import DUMP_MODES
from relet.job.roundtrip import equal
from relet.job.shapes import (
    Shape,
    declared_members,
    has_required_fields,
    is_checked,
    members_of,
    parsed_if_embedded,
    possible_types,
)
from relet.job.type_hints import decode_hook, is_model

_Path = list[str | int]

_PROBE = [[{"probe": None}]]
"""A value that practically no field accepts, unless the field accepts every value."""
_MAX_PROBES = 30
"""How many fields of one model are tested with `_PROBE`. Each test decodes the whole model again."""


class _Suspect(NamedTuple):
    """A field in JSON that is not declared by one of the types that may take the object or array around it."""

    path: _Path
    parent: Any
    """The JSON object or array that contains the field."""
    options: list[Shape]
    """The types that may take `parent`."""
    lacking: list[Shape]
    """The options that do not declare the field."""

    @property
    def is_unread_name(self) -> bool:
        """Whether the key is the Python name of a field that is read only under an alias."""
        return any(self.path[-1] in each.unread_names for each in self.lacking)


def is_refused_by_model(cls: Any, value: Any) -> bool:
    """Return whether `cls` is a pydantic model that fails to validate `value`."""
    try:
        if is_model(cls):
            decode_hook(cls, value)
    except Exception:  # noqa: BLE001  the user's validators may raise anything
        return True
    return False


def is_read_by_validator(cls: Any, value: Any, path: _Path) -> bool:
    """Return whether the undeclared field at `path` changes the decoded model, but is not just copied into it."""
    with suppress(Exception):  # If the model refuses the value, nothing shows that it reads the field.
        model = decode_hook(cls, value)
        is_copied = path[-1] in _written_back({}, _dumps(model), path[:-1])
        return not is_copied and equal(model, decode_hook(cls, value)) and not _has_no_effect(model, value, path)
    return False


def _dumps(model: Any) -> list[Any]:
    return [model.model_dump(mode="json", warnings=False, **options) for options in DUMP_MODES]


def find_dropped_field(shape: Shape, value: Any, classes: Collection[str] | None) -> _Path | None:
    """Return the path to a field that a pydantic model drops, or None.

    The model may pick a class without the field from a union. That choice depends on the types of the values, on
    validators and on `union_mode`, so only decoding can show it. The model may also read the field only by an alias.
    """
    try:
        model = decode_hook(shape.model, value)
        dumps = _dumps(model)
    except Exception:  # noqa: BLE001  an invalid value is reported later, when it is decoded
        return None
    suspects = list(_suspects([shape], value, classes, []))
    for suspect in _worth_probing((each for each in suspects if not each.is_unread_name), dumps):
        if not _is_handled(suspect) and _has_no_effect(model, value, suspect.path):
            return suspect.path
    # A dump contains a field's Python name whether or not the name was read, so compare the value too.
    changed = (each for each in suspects if each.is_unread_name and not _is_written_unchanged(each, dumps))
    return next((each.path for each in _worth_probing(changed, []) if _has_no_effect(model, value, each.path)), None)


def _is_written_unchanged(suspect: _Suspect, dumps: list[Any]) -> bool:
    """Return whether the decoded model has the field's value anyway, usually because that value is the default.

    Relet stores a model by its Python names if its default is invalid under an alias, such as None for an `int`.
    """
    for dump in dumps:
        with suppress(LookupError, TypeError):
            if reduce(getitem, suspect.path, dump) == suspect.parent[suspect.path[-1]]:
                return True
    return False


def find_refused_in_model(shape: Shape, value: Any, classes: Collection[str] | None) -> _Path | None:
    """Return the path to a field that one class of a union lacks, in a part of `value` that the model refuses."""
    # Ignore a class that lacks the field if it would refuse the value anyway, unless all classes lack the field.
    suspects = [
        each
        for each in _suspects([shape], value, classes, [])
        if each.lacking == each.options or any(has_required_fields(option, each.parent) for option in each.lacking)
    ]
    refused = _refused_parts(shape.model, value) if suspects else ()
    return next((each.path for each in suspects if id(each.parent) in refused and not _is_handled(each)), None)


def _refused_parts(cls: Any, value: Any) -> set[int]:
    """Return the `id` of each part of `value` that is or contains the place of a validation error of the model."""
    try:
        cls.model_validate_json(msgspec.json.encode(value))
    except Exception as failure:  # noqa: BLE001  the user's validators may raise anything
        errors: list[dict[str, Any]] = getattr(failure, "errors", list)()
    else:
        errors = []
    refused: set[int] = set()
    for error in errors:
        part = value
        refused.add(id(part))
        for step in error["loc"]:
            with suppress(LookupError, TypeError):  # Some steps name a member of a union, and are not in the JSON.
                part = part[step]
                refused.add(id(part))
    return refused


def _suspects(shapes: Iterable[Shape], value: Any, classes: Collection[str] | None, path: _Path) -> Iterator[_Suspect]:
    """Yield each field, at any depth, that at least one of the types that may take its parent does not declare."""
    options = list(dict.fromkeys(each for shape in shapes for each in possible_types(shape, value)))
    options = [each for each in options if has_required_fields(each, value)] or options
    declared = {each: declared_members(each, value) for each in options}
    for place, member in members_of(value):
        inner = {each: declared[each].get(place, each.rest) for each in options}
        lacking = [each for each in options if inner[each] is None]
        is_ignored_on_purpose = any(each.cls and each.rest and place not in each.members for each in options)
        if not is_ignored_on_purpose and any(is_checked(each, classes) for each in lacking):
            yield _Suspect([*path, place], value, options, lacking)
        declaring = [each for each in inner.values() if each is not None]
        content = parsed_if_embedded(declaring[0], member) if declaring else None
        if type(content) in (dict, list):
            yield from _suspects(declaring, content, classes, [*path, place])


def _is_handled(suspect: _Suspect) -> bool:
    return any(class_handles(each.cls, suspect.parent, suspect.path[-1]) for each in suspect.lacking)


def _worth_probing(suspects: Iterable[_Suspect], dumps: list[Any]) -> list[_Suspect]:
    """Return up to `_MAX_PROBES` of the fields that are missing from the dumps of the decoded model.

    Items of a list that have the same keys and JSON types usually get the same class, so dissimilar ones come first.
    """
    by_parent: dict[int, list[_Suspect]] = {}
    for each in suspects:
        by_parent.setdefault(id(each.parent), []).append(each)
    seen: Counter[Any] = Counter()
    ranked: list[tuple[int, _Suspect]] = []
    for siblings in by_parent.values():
        first = siblings[0]
        written = _written_back(first.parent, dumps, first.path[:-1])
        if missing := [each for each in siblings if each.path[-1] not in written]:
            form = (frozenset((place, member.__class__) for place, member in members_of(first.parent)), *first.options)
            seen[form] += 1
            ranked += [(seen[form], each) for each in missing]
    return [each for _, each in sorted(ranked, key=itemgetter(0))[:_MAX_PROBES]]


def _written_back(part: Any, dumps: list[Any], path: _Path) -> set[str | int]:
    """Return the keys or indexes that `part`, the JSON object or array at `path`, has in the dumps of the decoded model.

    A dump counts only if the part's scalars are unchanged, because a set or a validator may have reordered the items.
    """
    scalars = [(place, member) for place, member in members_of(part) if type(member) not in (dict, list)]
    places: set[str | int] = set()
    for dump in dumps:
        with suppress(LookupError, TypeError):
            written = dict(members_of(reduce(getitem, path, dump)))
            if all(written.get(place, member) == member for place, member in scalars):
                places.update(written)
    return places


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
    if isinstance(value, str):  # The path leads into a string that holds JSON.
        return msgspec.json.encode(_with_probe(msgspec.json.decode(value), path)).decode()
    changed = copy(value)
    changed[path[0]] = _with_probe(value[path[0]], path[1:])
    return changed


def class_handles(cls: Any, value: Any, key: str | int) -> bool:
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
    if any(key in dump for dump in _dumps(model)):
        return True
    try:
        without = decode_hook(cls, {name: member for name, member in value.items() if name != key})
    except ValueError:
        return True
    return not equal(model.model_dump(exclude_unset=True), without.model_dump(exclude_unset=True))
