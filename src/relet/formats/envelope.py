"""The stored format (envelope) of an encrypted value, and the parts that are readable without the key.

    { "$encrypted": "relet1.KEY.DATA HASH HASH"}

KEY is the fingerprint of the encryption key. DATA is the nonce and the ciphertext in base64url. Each HASH is the hash
of one searchable argument. The envelope is valid JSON, so database views and readers without the key keep working. Its
spaces distinguish it from the compact JSON that Relet writes for a task. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from relet.errors import PayloadError

PREFIX = '{ "$encrypted": "relet1.'
NEED = "encrypted_with="
"""The prefix of the worker requirement `encrypted_with=FINGERPRINT`, which jobs with encrypted arguments get.

It ensures that only workers that have the matching encryption key take such a job.
"""

_ENVELOPE = re.escape(PREFIX) + r'([0-9a-f]{8})\.([\w=-]+)(?: [0-9a-f]+)*"\}'
_EMBEDDED_ENVELOPE = r'(\{ "\$encrypted": ")?relet1\.([0-9a-f]{8})\.[\w=-]+(?: [0-9a-f]{32})*(?(1)(?:"\})?)'


def envelope(key_id: str, data: str, hashes: Iterable[str] = ()) -> str:
    """Build the JSON text in which an encrypted value is stored.

    `key_id` is the fingerprint of the encryption key, and `data` is the ciphertext. `hashes` are hashes of job
    arguments, which keep those arguments searchable.
    """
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
