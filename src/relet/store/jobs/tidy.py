"""Chores on the store: what is due becomes ready, as far as limits go; what is old is forgotten."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from relet.job.job import Flag
from relet.job.state import State
from relet.job.webhook import QUEUE
from relet.runtime.clock import SECOND
from relet.store.dependencies.consequences import Moved, consequences
from relet.store.engine.contention import Verbs
from relet.store.engine.link import Row, Tx
from relet.store.engine.script import drive
from relet.store.limits.breakers import bring_back
from relet.store.measured.costs import forget_spending
from relet.store.measured.figures import forget_figures
from relet.store.port.outlook import Cue

IDLE_US = 3600 * SECOND
"""A tenant that had no new jobs for so long, and has none, is forgotten."""

_ERASE = (
    "undo_abandoned",
    "erase_finished",
    "erase_dead",
    "erase_attempts",
    "erase_logs",
    "erase_usage",
    "erase_control",
    "erase_edges",
    "erase_steps",
    "erase_flow",
    "erase_job",
)

_GATED = int(Flag.GATED)


class ChoreVerbs(Verbs):
    """The chores' verbs, over any link."""

    def promote(self, limit: int) -> list[tuple[str, int]]:
        with self._link.write() as tx:
            tx.all("resume_due")
            tx.run("reopen_due")
            bring_back(tx, limit)
            promoted = self._promote(tx, limit)
            queues = Counter(queue for queue, _, flags in promoted if not flags & _GATED)
            moves = [Moved(job_id, flags, State.WAITING) for _, job_id, flags in promoted if flags]
            queues += drive(tx, consequences(moves, tx.all("gate_due", limit=limit)))
            return sorted(queues.items())

    def _promote(self, tx: Tx, limit: int) -> list[Row]:
        """(queue, None, 0) of each that is ready, (queue, id, flags) of each that has yet to pass its limits or to get a place.
        Engines may have a shorter way."""
        promoted = tx.all("promote_due", limit=limit) + tx.all("promote_special", limit=limit)
        if promoted:
            tx.run("promote_clear")
        return promoted

    def outlook(self, soon_us: int, depth_us: int, session_id: bytes | None = None) -> frozenset[Cue]:
        with self._link.glance() as tx:
            (seen,) = tx.all("outlook", soon_us=soon_us, depth_us=depth_us, session_id=session_id, webhook_queue=QUEUE)
        return frozenset(cue for cue, there in zip(Cue, seen, strict=True) if there)

    def next_due(self) -> int | None:
        with self._link.glance() as tx:
            due: int | None = tx.all("promote_next")[0][0]
            return due

    def prune(self, finished_older_us: int, dead_older_us: int, limit: int) -> int:
        with self._link.write() as tx:
            _forget_undo_jobs(tx, dead_older_us, limit)
            old = tx.all("prune_finished", older_us=finished_older_us, limit=limit)
            old += tx.all("prune_dead", older_us=dead_older_us, limit=limit - len(old))
            forgotten = self._erase(tx, [job_id for (job_id,) in old])
            _forget_the_rest(tx, finished_older_us, limit)
            return forgotten

    def _erase(self, tx: Tx, job_ids: Sequence[bytes]) -> int:
        """Returns how many are gone. Engines may have a shorter way."""
        erase(tx, job_ids)
        return len(job_ids)


def _forget_the_rest(tx: Tx, older_us: int, limit: int) -> None:
    """Remove what is old or unused beside jobs: at most `limit` batches, and as many keys of limits."""
    batches = [{"batch_id": batch} for (batch,) in tx.all("prune_batches", older_us=older_us, limit=limit)]
    tx.many("erase_members", batches)
    tx.many("erase_batch", batches)
    idle = [{"limit_name": name, "key": key} for name, key in tx.all("prune_gates", limit=limit)]
    tx.many("erase_tallies", [{"limit_name": name, "key": key} for name, key in tx.each("erase_gate", idle)])
    tx.run("prune_controls")
    tx.run("prune_sessions", older_us=older_us)
    tx.run("prune_suspects")
    tx.run("prune_firings", older_us=older_us)
    tx.run("prune_shares", idle_us=IDLE_US)
    tx.run("prune_fair")  # a queue whose tenants are all forgotten is shared no more
    forget_spending(tx)
    forget_figures(tx)


def erase(tx: Tx, job_ids: Sequence[bytes]) -> None:
    """Remove every trace of these jobs, which must have ended."""
    rows = [{"job_id": job_id} for job_id in job_ids]
    for name in _ERASE:
        tx.many(name, rows)


def _forget_undo_jobs(tx: Tx, older_us: int, limit: int) -> None:
    """Remove undo jobs that have nothing to do, and would keep their resolved flows for ever."""
    if idle := [job_id for (job_id,) in tx.all("undo_idle", older_us=older_us, limit=limit)]:
        tx.many("free_waiting", [{"job_id": job_id} for job_id in idle])
        erase(tx, idle)
