"""The formats of encryption: the stored form (envelope) of an encrypted value, and the settings that hold the keys.

Parts of an envelope are readable without the key:

    { "$encrypted": "relet1.KEY.DATA HASH HASH"}

KEY is the fingerprint of the encryption key. DATA is the nonce and the ciphertext in base64url. Each HASH is the hash
of one searchable argument. The envelope is valid JSON, so database views and readers without the key keep working. Its
spaces distinguish it from the compact JSON that Relet writes for a task.

Errors about the settings `keys` and `hash_key` never include their secret values. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import cast

from relet.errors import PayloadError, SettingsError, UsageError

# ── Envelopes ──


PREFIX = '{ "$encrypted": "relet1.'
NEED = "encrypted_with="
"""The prefix of the worker requirement `encrypted_with=FINGERPRINT`, which jobs with encrypted arguments get.

It ensures that only workers that have the matching encryption key take such a job.
"""

_ENVELOPE = re.escape(PREFIX) + r'([0-9a-f]{8})\.([\w=-]+)(?: [0-9a-f]+)*"\}'
_EMBEDDED_ENVELOPE = r'(\{ "\$encrypted": ")?relet1\.([0-9a-f]{8})\.[\w=-]+(?: [0-9a-f]{32})*(?(1)(?:"\})?)'


def envelope(key_id: str, data: str, hashes: Iterable[str] = ()) -> str:
    """Build an envelope from its KEY, DATA and HASH parts."""
    return f'{PREFIX}{key_id}.{" ".join((data, *hashes))}"}}'


def parts_of(text: str | None) -> tuple[str, str] | None:
    """Return the key fingerprint and the data of an encrypted value, or None if the value is not encrypted."""
    match = re.fullmatch(_ENVELOPE, text, re.ASCII) if text and text.startswith(PREFIX) else None
    return match and (match[1], match[2])


def key_of(text: str | None) -> str | None:
    """Return the key fingerprint of an encrypted value, or None if the value is not encrypted."""
    parts = parts_of(text)
    return parts and parts[0]


def needs_for(args: str, needs: Iterable[str]) -> tuple[str, ...]:
    """Update a job's worker requirements, `needs`, so that only a worker that can decrypt `args` may claim the job."""
    others = [need for need in needs if not need.startswith(NEED)]
    key_id = key_of(args)
    return tuple(others if key_id is None else sorted([*others, NEED + key_id]))


def abbreviate_encrypted(text: str) -> str:
    """Replace each encrypted value in the text with a short placeholder for display."""
    return re.sub(_EMBEDDED_ENVELOPE, r"[encrypted with key \2]", text) if "relet1." in text else text


def require_decrypted(text: str, what: str) -> str:
    """Return the text, or raise PayloadError if it is still encrypted. `what` names the value in the error message."""
    if (key_id := key_of(text)) is not None:
        raise PayloadError(
            f"{what} cannot be read. The value is encrypted with key {key_id}, and this process could not decrypt it. "
            "Either that key is not among RELET_KEYS, or your role may not use it, or the stored value is damaged. "
            "Nothing was changed. See which keys are in use: relet keys ls"
        )
    return text


def missing_key_error() -> SettingsError:
    """Return the error for a process without keys that tries to write a value to an encrypted store."""
    return SettingsError(
        "The store is encrypted, and this process has no key, so it would write plain text. Nothing was written. Set "
        "RELET_KEYS to the key. To allow plain text, set it to: plain"
    )


# ── Key settings ──


PLAIN = "plain"
"""The word that turns encryption off for new data when it is the first entry of the `keys` setting.

The encryption keys that follow it are then used only to decrypt existing data.
"""

_KEY = r"[A-Za-z0-9+/_-]{43}=?"
_FUNCTION = r"[^\W\d][\w.]*:[^\W\d]\w{0,41}"
"""Matches a `module:function` reference, which the `keys` setting may give instead of the keys themselves.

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
