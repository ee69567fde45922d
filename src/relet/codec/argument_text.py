"""Convert the text of an argument by its type hint. Command lines, forms and the cells of a file all use this."""

from __future__ import annotations

import json
import re
from datetime import date, datetime
from decimal import Decimal
from inspect import Parameter, Signature
from pathlib import PurePath
from typing import Annotated, Any, Literal, NamedTuple, cast, get_args, get_origin

import msgspec

from relet.codec.constraints import whole_hint
from relet.codec.payload import parse_json
from relet.codec.type_hints import UNTYPED, is_union
from relet.errors import PayloadError, UsageError
from relet.formats.dates import parse_date, parse_datetime
from relet.formats.option_values import FLAG_WORDS
from relet.formats.textsafe import shown

_BOOLEANS = FLAG_WORDS | {"t": True, "y": True, "f": False, "n": False}
_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")
_NUMBER = re.compile(r"[+-]?([0-9]+|[0-9]*[.,][0-9]+)([eE][+-]?[0-9]+)?")
_MAY_BE_THOUSANDS = re.compile(r"[+-]?[1-9][0-9]{0,2}[.,][0-9]{3}")


class Conventions(NamedTuple):
    """What the rest of a file shows about the way in which a value is written."""

    dots_may_group: bool = False
    """Whether "1.000" may mean one thousand."""
    is_day_first: bool | None = None
    """Whether "03/04/2030" is in April, or None if that is unknown."""


def parse_argument_text(
    text: str, name: str, signature: Signature | None, conventions: Conventions | None = None
) -> Any:
    """Return the JSON value that a text means for the parameter `name`. Raises `PayloadError` if it is ambiguous.

    Booleans, numbers and dates may be written as people and spreadsheets do. Other text is parsed as JSON. It stays a
    string if it is not JSON, or if only a string fits the hint. For example, `12345` stays one for `str | None`.
    """
    parameter = signature.parameters.get(name) if signature else None
    types = allowed_types(parameter)
    if types == {str}:
        return text
    word = text.strip()
    if word == "null" and types & {type(None), Any}:
        return None
    types.discard(type(None))
    if types == {str}:
        return text
    if word.lower() in ("true", "false") and types & {bool, Any}:
        return word.lower() == "true"
    is_flag = types == {bool} or (types == {Any} and parameter is not None and isinstance(parameter.default, bool))
    if is_flag and word.lower() in _BOOLEANS:
        return _BOOLEANS[word.lower()]
    try:
        value = _number_or_date(word, name, types, conventions or Conventions())
    except UsageError as error:
        raise PayloadError(str(error), path=name) from None
    return _json_or_text(text, name, Any if parameter is None else whole_hint(parameter)) if value is None else value


def allowed_types(parameter: Parameter | None) -> set[Any]:
    """Return the classes that a parameter takes, such as `{int, NoneType}` for `int | None`, or `{Any}`."""
    return {Any} if parameter is None else _types_of(whole_hint(parameter))


def _types_of(hint: Any) -> set[Any]:
    origin = get_origin(hint)
    if origin is Annotated:
        return _types_of(get_args(hint)[0])
    if origin is Literal:
        return {value.__class__ for value in get_args(hint)}
    if is_union(hint):
        return {member for part in get_args(hint) for member in _types_of(part)}
    return {Any if any(hint is bare for bare in UNTYPED) else origin or hint}


def _number_or_date(word: str, name: str, types: set[Any], conventions: Conventions) -> object:
    """Return the JSON form of a number or a date that the hint asks for, or None for anything else."""
    if not types or word.startswith('"'):
        return None
    if types <= {int, float, Decimal}:
        return _number(word, name, types, conventions)
    moment: date | None = None
    if types == {date}:
        moment = parse_date(word, name=name, is_day_first=conventions.is_day_first)
    elif types == {datetime}:
        moment = parse_datetime(word, name=name)
    return moment and moment.isoformat()


def _number(word: str, name: str, types: set[Any], conventions: Conventions) -> object:
    if _INTEGER.fullmatch(word):
        return int(word)
    if _MAY_BE_THOUSANDS.fullmatch(word) and ("," in word or conventions.dots_may_group or types == {int}):
        as_whole_number = f"{word[:-4]}{word[-3:]}"
        as_decimal = f"{word[:-4]}.{word[-3:]}0"
        raise UsageError(
            f"{name}: {word} may or may not have a thousands separator. Write {as_whole_number} or {as_decimal}, "
            "to show whether it is a whole number or a decimal."
        )
    if not _NUMBER.fullmatch(word):
        raise UsageError(f"{name} is not a plain number. Write it like -1234.5, without a unit or grouping.")
    if types == {int} and "e" in word.lower():
        raise UsageError(f"{name}: a spreadsheet may have rounded {shown(word)}. Write all of its digits.")
    word = word.replace(",", ".")
    return word if Decimal in types else float(word)  # A float would lose digits of a Decimal.


def _json_or_text(text: str, name: str, hint: Any) -> Any:
    try:
        parsed = json.loads(text)
    except ValueError:
        return text
    except RecursionError:
        return parse_json(text, name)  # The JSON is nested too deeply. `parse_json` raises a clear error for that.
    return text if _fits(text, hint) and not _fits(parsed, hint) else parse_json(text, name)


def _fits(value: object, hint: Any) -> bool:
    """Return whether a plain JSON value can be converted to the type `hint`."""

    def path_only(cls: Any, given: object) -> object:
        if not issubclass(cls, PurePath):
            raise TypeError
        return cls(cast("str", given))

    try:
        msgspec.convert(value, hint, dec_hook=path_only)
    except (msgspec.ValidationError, TypeError):
        return False
    return True
