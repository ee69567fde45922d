"""The settings `keys` and `hash_key`: how they are written. No message here repeats any of them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import cast

from relet.errors import UsageError

PLAIN = "plain"
"""In the first place: values are written unencrypted, and the keys behind it only read."""

_KEY = r"[A-Za-z0-9+/_-]{43}=?"
_FUNCTION = r"[^\W\d][\w.]*:[^\W\d]\w{0,41}"
"""Its name is shorter than a key, so that `name:KEY` is not imported, and told in an error."""


def names_function(text: str) -> bool:
    """Whether it is `module:function`."""
    return re.fullmatch(_FUNCTION, text) is not None


def keys_setting(value: object, name: str) -> str:
    """Keys with commas between them, or `module:function`. Raises UsageError."""
    if isinstance(value, str) and names_function(value.strip()):
        return value.strip()
    return ",".join(listed_keys(value, name))


def one_key(value: object, name: str) -> str:
    """A key, without padding; or nothing. Raises UsageError."""
    if not isinstance(value, str) or not re.fullmatch(f"({_KEY})?", value.strip()):
        raise UsageError(f"{name}: it is not 32 bytes in base64. Make a key with: relet keys new")
    return value.strip().rstrip("=")


def listed_keys(value: object, name: str) -> list[str]:
    """The keys of a text or a list, each 32 bytes in base64. Raises UsageError."""
    if isinstance(value, str):
        value = value.replace(",", " ").split()
    if not isinstance(value, list | tuple):
        raise UsageError(f"{name}: it is neither text nor a list of keys.")
    keys = [key.strip() if isinstance(key, str) else "" for key in cast("Iterable[object]", value)]
    for place, key in enumerate(keys, 1):
        if not re.fullmatch(_KEY, key) and (place, key) != (1, PLAIN):
            raise UsageError(f"{name}: entry {place} is not 32 bytes in base64. Make a key with: relet keys new")
    return keys
