"""Find the values in plain JSON that newer code may have added to an enum, a flag or a `Literal`."""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterator
from typing import Any, cast

from relet.job.shapes import (
    Shape,
    alternatives_of,
    declared_members,
    is_checked,
    matching,
    members_of,
    parsed_if_embedded,
    readings_of_key,
)


def find_unknown_choice(shape: Shape, value: Any, classes: Collection[str] | None = None) -> list[str | int] | None:
    """Return the path to the first value or dictionary key that its enum or `Literal` does not list, or None.

    An extra item in a tuple of fixed length counts as such a value too.

    A value of the wrong JSON type, such as a number among strings, is invalid and not merely unknown, unless it is the
    tag of a union. If `classes` is given, only the enums with these names, and the members of the classes with these
    names, are checked.

    Call this only after decoding has failed, because a type may accept more values than it lists.
    """
    options = alternatives_of(shape)
    if type(value) not in (dict, list):
        listing = [each for each in options if type(value) in map(type, each.choices)]
        is_unknown = not any(_allows(each, value) for each in listing)
        return [] if is_unknown and any(is_checked(each, classes) for each in listing) else None
    selected = matching(shape, value)
    if not selected and (tag_place := _find_unknown_tag(options, value, classes)) is not None:
        return [tag_place]
    # Unless a tag selects one class of a union, the unknown value may be the `Literal` that rules out another class.
    if not any(each.tags for each in selected):
        selected += [each for each in options if each.kind is type(value) and each not in selected]
    for each in selected:
        inner_classes = None if is_checked(each, classes) else classes
        if each.length is not None and len(value) > each.length and inner_classes is None:
            return [each.length]
        for place, inner, member in _keys_and_members(each, value):
            if (path := find_unknown_choice(inner, member, inner_classes)) is not None:
                return [place, *path]
    return None


def _find_unknown_tag(options: list[Shape], value: Any, classes: Collection[str] | None) -> str | int | None:
    """Return the place of a tag that tells several classes of a union apart, if none of them has the value's tag."""
    for place, member in members_of(value):
        tagged = [each for each in options if each.kind is type(value) and place in each.tags]
        if len(tagged) < 2 or type(member) in (dict, list) or any(member in each.tags[place] for each in tagged):
            continue
        if any(is_checked(each, classes) for each in tagged):
            return place
    return None


def strips_bits(shape: Shape) -> bool:
    """Return whether the type is an `enum.Flag` that drops unknown bits, although its author did not ask for that.

    That is the default in the first releases of Python 3.11. In later releases, such a flag raises an error.
    """
    return shape.bits is not None and shape.cls._boundary_ is cast("Any", enum.Flag)._boundary_ is enum.CONFORM


def find_stripped_bits(shape: Shape, value: Any) -> list[str | int] | None:
    """Return the path to the first flag that would lose a bit when it is decoded, or None."""
    found: list[list[str | int] | None] = []
    for each in matching(shape, value):
        if strips_bits(each):
            found.append(None if _allows(each, value) else [])
            continue
        paths = (
            [place, *path]
            for place, inner, member in _keys_and_members(each, value)
            if (path := find_stripped_bits(inner, member)) is not None
        )
        found.append(next(paths, None))
    return found[0] if found and None not in found else None


def _keys_and_members(shape: Shape, value: Any) -> Iterator[tuple[str | int, Shape, Any]]:
    """Yield the place, shape and value of each declared member of `value`, and of each key if it is a mapping."""
    declared = declared_members(shape, value)
    for place, member in members_of(value):
        if shape.key is not None and isinstance(place, str):
            yield from ((place, shape.key, key) for key in readings_of_key(place))
        if (inner := declared.get(place, shape.rest)) is not None:
            yield place, inner, parsed_if_embedded(inner, member)


def _allows(shape: Shape, value: Any) -> bool:
    if shape.bits is None or type(value) is not int:
        return value in shape.choices
    return value < 0 or not value & ~shape.bits  # A negative number stands for all bits except some.
