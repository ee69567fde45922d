"""Read the revokes of all the jobs that a worker has claimed with one statement."""

from __future__ import annotations

from collections.abc import Mapping
from threading import Lock

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import revoked_key
from relet.job.job import Claim, ClaimKey, options_of
from relet.runtime.clock import FAR_PAST, MS
from relet.work.runs.run import Run

FRESH_US = 50 * MS
"""For how long after a read a task may count as not revoked. A broker's revoke also takes time to reach a worker."""


class RevokeMarks:
    """Remembers for a moment which claims had no mark. A read always follows the claim, so it sees earlier revokes."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._clock = bridge.app._real_clock
        self._lock = Lock()
        self._unmarked_at: dict[ClaimKey, int] = {}

    def is_unmarked(self, claim: Claim) -> bool:
        """Return True if a recent read has found no mark for this claim."""
        read_at = self._unmarked_at.get((claim.job_id, claim.epoch))
        return read_at is not None and self._clock.steady() - read_at < FRESH_US

    def read(self, claim: Claim, runs: Mapping[ClaimKey, Run]) -> None:
        """Read the marks of this claim and of the other new `runs`, unless another run has done so. Raises StoreError."""
        with self._lock:
            if (claim.job_id, claim.epoch) in self._unmarked_at:
                return
            held = dict(runs)
            earlier = {key: read_at for key, read_at in self._unmarked_at.items() if key in held}
            ids = {key: options_of(run.claim.options).external_id for key, run in held.items() if key not in earlier}
            names = {key: revoked_key(task_id) for key, task_id in ids.items() if task_id}
            self._unmarked_at = earlier | dict.fromkeys(ids, FAR_PAST)  # A read that fails is not repeated here.
            now = self._clock.steady()
            marked = dict(self._bridge.read(lambda store: store.read_values([*names.values()])))
            self._unmarked_at |= {key: now for key, name in names.items() if name not in marked}
