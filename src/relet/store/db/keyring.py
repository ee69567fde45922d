"""The encryption keys, and the only code that encrypts or decrypts.

Uses AES-256-GCM-SIV (RFC 8452) with random nonces, from the `cryptography` package.
"""

from __future__ import annotations

import hmac
import os
import sys
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Sequence
from functools import cache
from pkgutil import resolve_name

from relet.errors import SettingsError
from relet.formats.encryption_keys import PLAIN, is_function_reference, parse_key_list
from relet.formats.envelope import envelope, parts_of
from relet.formats.textsafe import describe

try:
    from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
except ImportError as error:
    raise SettingsError(
        "Encryption keys are set, but encryption needs cryptography 42 or later. "
        "Install it with: pip install 'relet[encryption]'"
    ) from error

_NONCE_BYTES = 12


def _cipher(key: bytes) -> AESGCMSIV:
    try:
        return AESGCMSIV(key)
    except UnsupportedAlgorithm as error:
        raise SettingsError(
            "Encryption keys are set, but the package cryptography was built with an OpenSSL that lacks the "
            "cipher AES-GCM-SIV. The store was not opened. Build the package with OpenSSL 3.2 or later, or install "
            "its wheel: pip install --force-reinstall --only-binary cryptography cryptography"
        ) from error


class _Key:
    """One configured key. Its fingerprint, cipher key and search-hash key are each derived from it with HMAC-SHA256."""

    def __init__(self, text: str) -> None:
        raw = urlsafe_b64decode(text.rstrip("=") + "=")
        self.id = hmac.digest(raw, b"relet fingerprint", "sha256")[:4].hex()
        self.aead = _cipher(hmac.digest(raw, b"relet values", "sha256"))
        self._for_hashes = hmac.digest(raw, b"relet search", "sha256")

    def hash(self, term: str) -> str:
        return hmac.digest(self._for_hashes, term.encode(errors="replace"), "sha256")[:16].hex()


class Keyring:
    """A list of keys, of which the first encrypts and any can decrypt. Immutable, and safe to share between threads."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._keys = {key.id: key for key in (_Key(text) for text in keys if text != PLAIN)}
        self.ids = tuple(self._keys)
        self.current = None if keys[0] == PLAIN else self.ids[0]
        """The fingerprint of the key that encrypts, or None if values are written unencrypted."""

    def encrypt(self, text: str, terms: Iterable[str] = ()) -> str:
        """Encrypt a value for storage, unless it is already encrypted.

        Hashes of `terms` are stored with it, so that a search for one of those terms still finds the value.
        """
        if self.current is None or not text or parts_of(text):
            return text
        key, nonce = self._keys[self.current], os.urandom(_NONCE_BYTES)  # noqa: TID251  a test must never seed the nonces
        data = nonce + key.aead.encrypt(nonce, text.encode(errors="replace"), None)
        return envelope(key.id, urlsafe_b64encode(data).decode(), map(key.hash, terms))

    def decrypt(self, stored: str) -> str:
        """Return the plaintext of a stored value.

        A value that is unencrypted, damaged or encrypted with an unknown key is returned unchanged, so that it does not
        make the other rows of a query fail.
        """
        parts = parts_of(stored)
        if parts is None or parts[0] not in self._keys:
            return stored
        try:
            data = urlsafe_b64decode(parts[1])
            return self._keys[parts[0]].aead.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None).decode()
        except (InvalidTag, ValueError):
            return stored

    def hashes(self, term: str) -> list[str]:
        """Hash a search term with each encryption key.

        Encrypted values are stored with such hashes, so that a search can match them without decrypting them.
        """
        return [key.hash(term) for key in self._keys.values()]


@cache
def keyring_of(setting: str) -> Keyring:
    """Return the keyring for the `keys` setting. Raises SettingsError if the keys cannot be loaded.

    If the setting names a function, its result is cached until the process ends.
    """
    return Keyring(_call_key_function(setting) if is_function_reference(setting) else setting.split(","))


def _call_key_function(function: str) -> list[str]:
    if "" not in sys.path:  # Make the project's modules importable, even if this command has loaded no app.
        sys.path.append("")
    try:
        keys = parse_key_list(resolve_name(function)(), "what it returned")
    except Exception as error:
        raise SettingsError(
            f"The function {function} did not return any encryption keys. The store was not opened. Fix this error: "
            f"{describe(error)}"
        ) from error
    if not keys:
        raise SettingsError(
            f"The function {function} did not return any encryption keys. The store was not opened. Make it return a "
            "list of keys, the current one first."
        )
    return keys
