"""Parse the encryption settings `keys` and `hash_key`. Error messages never include their secret values."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import cast

from relet.errors import UsageError

PLAIN = "plain"
"""The word that turns encryption off for new data when it is the first entry of the `keys` setting.

The encryption keys that follow it are then used only to decrypt existing data.
"""

_KEY = r"[A-Za-z0-9+/_-]{43}=?"
_FUNCTION = r"[^\W\d][\w.]*:[^\W\d]\w{0,41}"
"""Matches a `module:function` reference, such as "myapp.secrets:load_keys".

The `keys` setting may name such a function instead of listing the encryption keys.

The function name is limited to 42 characters, because an encryption key has 43. This protects a user who writes
`name:KEY` by mistake. Relet would otherwise try to import the key, and print it in the error message.
"""


def is_function_reference(text: str) -> bool:
    """Return whether the text has the form `module:function`."""
    return re.fullmatch(_FUNCTION, text) is not None


def keys_setting(value: object, name: str) -> str:
    """Normalize the `keys` setting to comma-separated keys or to `module:function`. Raises UsageError."""
    if isinstance(value, str) and is_function_reference(value.strip()):
        return value.strip()
    return ",".join(parse_key_list(value, name))


def parse_key(value: object, name: str) -> str:
    """Validate a single key, which may be empty, and return it without base64 padding. Raises UsageError."""
    if not isinstance(value, str) or not re.fullmatch(f"({_KEY})?", value.strip()):
        raise UsageError(f"{name}: the value is not 32 bytes in base64. Make a key with: relet keys new")
    return value.strip().rstrip("=")


def parse_key_list(value: object, name: str) -> list[str]:
    """Return the keys in a string or a list, checking that each is 32 bytes in base64. Raises UsageError."""
    if isinstance(value, str):
        value = value.replace(",", " ").split()
    if not isinstance(value, list | tuple):
        raise UsageError(
            f"{name}: the value is neither text nor a list of keys. Give the encryption keys as a list, or separated "
            "by commas."
        )
    keys = [key.strip() if isinstance(key, str) else "" for key in cast("Iterable[object]", value)]
    for position, key in enumerate(keys, 1):
        if not re.fullmatch(_KEY, key) and (position, key) != (1, PLAIN):
            raise UsageError(f"{name}: entry {position} is not 32 bytes in base64. Make a key with: relet keys new")
    return keys
