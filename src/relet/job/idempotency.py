"""Check and hash the idempotency keys with which callers make an enqueue or an event safe to repeat."""

from __future__ import annotations

from uuid import UUID

from relet.errors import UsageError
from relet.formats.textsafe import shown

IdempotencyKey = str | int | UUID


def key_digest(scope: str, key: object) -> bytes:
    """Hash a key, as text, together with the name of the task or event that it belongs to. Raises UsageError.

    The hash uses no secret, so that a repeated call is still recognized after a key rotation.
    """
    from hashlib import sha256

    if not isinstance(key, IdempotencyKey) or isinstance(key, bool) or key == "":
        raise UsageError(
            f"idempotency_key must be an integer, a UUID or a text that is not empty, not {shown(key)}. "
            "Nothing was stored."
        )
    return sha256(f"{scope}\0{key}".encode(errors="surrogatepass")).digest()[:16]
