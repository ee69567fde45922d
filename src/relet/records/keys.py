"""Encryption keys, by their fingerprints. No record holds a key itself."""

from __future__ import annotations

from relet.records.record import Record


class EncryptionKey(Record, frozen=True):
    """One key, and how much is stored under it."""

    id: str
    """Its fingerprint; "plain" stands for values that are not encrypted."""
    values: int
    current: bool
    """This process writes with it."""
    available: bool
    """This process can read its values."""
    workers_without: list[str]
    """Live workers that cannot."""


class KeyReport(Record, frozen=True):
    """Stored values by key. A request that runs out of time counts only those that it has come to."""

    keys: list[EncryptionKey]
    rewritten: int
    left: int
    """Values that are not under the current key."""
    next: str | None
    """What to give as `after` to go on; null: the end was reached."""
