"""Turn job arguments that a user edited in the dashboard into a patch.

The page shows secrets redacted, so only the arguments that the user changed are sent.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any, cast

from relet.job.redact import HIDDEN
from relet.web.problem import invalid


def argument_changes(edited: str, shown: str, input_fields: Collection[str]) -> dict[str, Any]:
    """Compare a job's `edited` arguments with the `shown` originals, and return the changes as API fields.

    `patch` holds the new and changed arguments, and `unset` lists the removed ones. `input_fields` lists the fields
    that the API operation accepts.

    Raises HttpProblem if an argument was removed but the operation has no `unset`, or if a changed value still contains
    a redacted secret.
    """
    new_args = _arguments(edited)
    old_args = _arguments(shown)
    removed = [name for name in old_args if name not in new_args]
    if removed and "unset" not in input_fields:
        raise invalid(f"{', '.join(removed)}: arguments can be changed here, but not removed. Nothing was done.")
    changed = {name: value for name, value in new_args.items() if name not in old_args or old_args[name] != value}
    if hidden := [name for name, value in changed.items() if HIDDEN in json.dumps(value, ensure_ascii=False)]:
        raise invalid(
            f"{', '.join(hidden)}: this value has a hidden part (a redacted secret), which would be lost on saving. "
            "Enter the complete value. Nothing was done."
        )
    return {"patch": changed, "unset": removed} if removed else {"patch": changed}


def parse_json_object(text: str, name: str) -> dict[str, Any]:
    """Parse a JSON object that a user typed into the field `name`. Raises HttpProblem."""
    try:
        value: Any = json.loads(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError) as error:
        raise invalid(f"{name}: invalid JSON: {error}. Nothing was done.") from None
    if not isinstance(value, dict):
        raise invalid(f"{name}: enter a JSON object, in braces. Nothing was done.")
    return cast("dict[str, Any]", value)


def _arguments(text: str) -> dict[str, Any]:
    return parse_json_object(text, "arguments")
