"""Remember which jobs a preview has shown, so that the confirmed action changes no others."""

from __future__ import annotations

from collections.abc import Iterable

_DIGEST_BYTES = 6
MAX_CONFIRMED_JOBS = 10_000
"""The most jobs that a form or a stored bulk action carries. A larger selection is bounded only by the preview's time."""


class Confirmed:
    """A set of jobs, which keeps a short digest of each id."""

    def __init__(self, packed: bytes) -> None:
        self.packed = packed
        self._digests = {packed[start : start + _DIGEST_BYTES] for start in range(0, len(packed), _DIGEST_BYTES)}

    @classmethod
    def of(cls, job_ids: Iterable[bytes]) -> Confirmed:
        return cls(b"".join(map(_digest, job_ids)))

    def __len__(self) -> int:
        return len(self._digests)

    def __contains__(self, job_id: bytes) -> bool:
        return _digest(job_id) in self._digests


def _digest(job_id: bytes) -> bytes:
    from hashlib import blake2b  # It is slow to import.

    return blake2b(job_id, digest_size=_DIGEST_BYTES).digest()
