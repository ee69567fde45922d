"""How a run marks its transaction, so that it can be ended once the run is outdated, and why a run may have to wait."""

from __future__ import annotations

from enum import StrEnum, auto
from math import ceil
from typing import NamedTuple

import msgspec

from relet.runtime.clock import SECOND

TRIES_PER_CLAIM = 2**16
KEEPALIVE_PROBES = 10
"""The number of probes that a server on Windows sends, whatever it is told."""
MAX_KEEPALIVE_S = 32_767
"""The longest interval that Linux accepts."""


class RunMark(NamedTuple):
    """Identifies one run among all runs of its job or flow step. Workers of other releases read its digest and number."""

    job_id: bytes
    key: str
    """The idempotency key of the job or the step."""
    epoch: int
    tries: int
    """For a step, the number of its failed tries. One claim of a flow may try a step several times."""
    max_silence_us: int
    """How long the run may go on while its worker is cut off, or 0 if it has no real worker."""

    @property
    def number(self) -> int:
        """A number that is higher for each later run."""
        return self.epoch * TRIES_PER_CLAIM + min(self.tries, TRIES_PER_CLAIM - 1)

    @property
    def is_first(self) -> bool:
        return self.epoch <= 1 and not self.tries

    def digest(self, store: str) -> int:
        """Return a hash of 62 bits that all these runs share. `store` tells apart the stores that use one database."""
        from hashlib import blake2b  # It is slow to import, and only workers need it.

        return int.from_bytes(blake2b(self.job_id + f"{store}:{self.key}".encode(), digest_size=8).digest()) >> 2

    def keepalives(self) -> dict[str, int]:
        """Return the settings with which PostgreSQL ends the session of a lost host, but none whose run may go on.

        The last probe is sent `max_silence_us` after the first unanswered one. `tcp_user_timeout` is left out, because
        it also ends a live peer that stops reading a result, as one does while a task holds the GIL.
        """
        if not self.max_silence_us:
            return {}
        interval_s = min(ceil(self.max_silence_us / SECOND / (KEEPALIVE_PROBES - 1)), MAX_KEEPALIVE_S)
        return {
            "tcp_keepalives_idle": interval_s,
            "tcp_keepalives_interval": interval_s,
            "tcp_keepalives_count": KEEPALIVE_PROBES,
        }


class Blocker(StrEnum):
    """What keeps a run from writing. The values are stored."""

    POSTGRESQL = auto()
    MYSQL = auto()
    SQLITE = auto()
    """These three are a transaction in the application's database, for which an atomic job is postponed."""
    STORE = auto()
    """An earlier `ctx.transaction()`. The run goes on, but waits for every row that the earlier one has locked."""


class BlockedRun(msgspec.Struct, frozen=True):
    """A worker's report that an earlier run of a job still has its transaction open."""

    job_id: bytes
    epoch: int
    blocker: Blocker
    pid: int = 0
    """The PostgreSQL process that has the transaction, if it is known."""
    since_at: int = 0
    seen_at: int = 0
    """The times of the job's first and last report. The store fills them in."""


class DatabaseWait(msgspec.Struct, frozen=True):
    """A worker's report that it postpones the jobs of an atomic task, because their database is unavailable."""

    task: str
    job_id: bytes
    """The job that was postponed last."""
    error: str
    since_at: int = 0
    seen_at: int = 0
    """The times of the task's first and last report. The store fills them in."""
