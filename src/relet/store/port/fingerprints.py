"""The store's protocols for fingerprints, which identify the versions of a task's argument classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from relet.job.newer_code import OtherCode


class FingerprintPort(Protocol):
    """The store methods that tell a worker whether another version of the code is coming or has gone."""

    def record_fingerprints(self, fingerprints: Mapping[str, str]) -> None:
        """Record that workers have these fingerprints, by task name. `open_session` does this for a Python worker."""
        ...

    def other_code(self, session_id: bytes, task: str, queue: str, fingerprint: str) -> OtherCode:
        """Return what the worker of this session must assume about the code that has this fingerprint of a task."""
        ...
