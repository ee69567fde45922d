"""Read the revokes of all the jobs that a worker has claimed with one statement."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import revoked_key
from relet.job.job import Claim, ClaimKey, options_of
from relet.runtime.clock import FAR_PAST, MS
from relet.work.runs.run import Run

FRESH_US = 50 * MS
"""For how long after a read a task may count as not revoked. A broker's revoke also takes time to reach a worker."""


class RevokeMarks:
    """Remembers for a moment which claims had no mark. A read always follows the claim, so it sees earlier revokes.

    Only Celery's loop uses it.
    """

    def __init__(self, bridge: Bridge, waiting_claims: Callable[[], Iterable[Claim]] = tuple) -> None:
        """`waiting_claims` returns the claims that have no slot yet. Each read includes them."""
        self._bridge = bridge
        self._waiting_claims = waiting_claims
        self._clock = bridge.app._real_clock
        self._unmarked: set[ClaimKey] = set()
        self._read_at = FAR_PAST
        self._asked: set[ClaimKey] = set()
        """The claims that need no further read."""

    def is_unmarked(self, key: ClaimKey, runs: Mapping[ClaimKey, Run]) -> bool:
        """Return True if this claim has no mark. `runs` are all of its worker's runs. Raises StoreError."""
        if key not in self._unmarked or self._clock.steady() - self._read_at >= FRESH_US:
            self._read(dict(runs))
        self._asked.add(key)
        return key in self._unmarked

    def _read(self, runs: Mapping[ClaimKey, Run]) -> None:
        self._asked.intersection_update(runs)
        claims = {key: run.claim for key, run in runs.items() if key not in self._asked}
        claims |= {(claim.job_id, claim.epoch): claim for claim in self._waiting_claims()}
        ids = {key: options_of(claim.options).external_id for key, claim in claims.items()}
        names = {key: revoked_key(task_id) for key, task_id in ids.items() if task_id}
        now = self._clock.steady()
        marked = dict(self._bridge.read(lambda store: store.read_values([*names.values()])))
        self._unmarked = {key for key, name in names.items() if name not in marked}
        self._read_at = now
