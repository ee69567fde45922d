"""Turn job arguments that a user edited in the dashboard into a patch.

The page shows secrets redacted, so only the arguments that the user changed are sent.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from contextlib import suppress
from typing import Any, cast

import msgspec

from relet.codec import WrittenNumber, decode_exactly, json_hook, parse_number
from relet.formats.field_errors import field_error
from relet.formats.redact import HIDDEN
from relet.web.problem import invalid


def editable_text(shown: Any, stored: str) -> str | None:
    """Format a job's redacted arguments for editing, with each number as it is written in the `stored` JSON.

    Otherwise, editing one field of an argument would round the long numbers in its other fields.
    Return None if the arguments are not a JSON object.
    """
    if not isinstance(shown, dict):
        return None
    with suppress(ValueError, TypeError, RecursionError, msgspec.MsgspecError):
        exact = _with_stored_digits(shown, decode_exactly(stored))
        return msgspec.json.format(msgspec.json.encode(exact, enc_hook=json_hook), indent=2).decode()
    return json.dumps(shown, ensure_ascii=False, indent=2)


def _with_stored_digits(shown: Any, stored: Any) -> Any:
    if isinstance(shown, dict) and isinstance(stored, dict):
        members = cast("dict[str, Any]", shown).items()
        return {name: _with_stored_digits(member, cast("Any", stored).get(name)) for name, member in members}
    if isinstance(shown, list) and isinstance(stored, list):
        pairs = zip(cast("list[Any]", shown), cast("list[Any]", stored), strict=True)
        return [_with_stored_digits(*pair) for pair in pairs]
    return cast("Any", stored if isinstance(shown, float) and shown == stored else shown)


def argument_changes(edited: str, shown: str, input_fields: Collection[str]) -> dict[str, Any]:
    """Compare a job's `edited` arguments with the `shown` originals, and return the changes as API fields.

    `patch` holds the new and changed arguments, and `unset` lists the removed ones. `input_fields` lists the fields
    that the API operation accepts.

    Raises UsageError for invalid JSON.

    Raises HttpProblem if an argument was removed but the operation has no `unset`, or if a changed value still contains
    a redacted secret.
    """
    new_args = _arguments(edited)
    old_args = _arguments(shown)
    removed = [name for name in old_args if name not in new_args]
    if removed and "unset" not in input_fields:
        raise invalid(f"{', '.join(removed)}: arguments can be changed here, but not removed. Nothing was done.")
    changed = {
        name: value for name, value in new_args.items() if name not in old_args or _differs(old_args[name], value)
    }
    if hidden := [name for name, value in changed.items() if HIDDEN in json.dumps(value, ensure_ascii=False)]:
        raise invalid(
            f"{', '.join(hidden)}: this value has a hidden part (a redacted secret), which would be lost on saving. "
            "Enter the complete value. Nothing was done."
        )
    return {"patch": changed, "unset": removed} if removed else {"patch": changed}


def parse_json_object(text: str, name: str) -> dict[str, Any]:
    """Parse the arguments that a user typed as a JSON object. Raises UsageError, which calls them `name`."""
    try:
        value: Any = json.loads(text.removeprefix("\ufeff"), parse_float=parse_number)
    except (ValueError, RecursionError) as error:
        raise field_error("args", f"invalid JSON: {error}. Nothing was done.", prefix=f"{name}: ") from None
    if not isinstance(value, dict):
        raise field_error("args", "enter a JSON object, in braces. Nothing was done.", prefix=f"{name}: ")
    return cast("dict[str, Any]", value)


def _differs(old: Any, new: Any) -> bool:
    """Compare two values as JSON, because Python considers `1` equal to `True`."""
    return json.dumps(_comparable(old), sort_keys=True) != json.dumps(_comparable(new), sort_keys=True)


def _comparable(value: Any) -> Any:
    """Replace long numbers with their text, so that a change to a digit that a float cannot hold is noticed."""
    if isinstance(value, dict):
        return {name: _comparable(member) for name, member in cast("dict[str, Any]", value).items()}
    if isinstance(value, list):
        return [_comparable(member) for member in cast("list[Any]", value)]
    return {"\0number": value.text} if isinstance(value, WrittenNumber) else value


def _arguments(text: str) -> dict[str, Any]:
    return parse_json_object(text, "arguments")
