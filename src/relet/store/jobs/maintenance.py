"""Store maintenance: make due jobs ready as far as their limits allow, and delete old data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

import msgspec

from relet.job.job import Flag
from relet.job.state import State
from relet.rules.retention import Retention, WorkerRetention, in_force, longest
from relet.rules.webhooks.webhook import QUEUE
from relet.runtime.clock import SECOND
from relet.store.db.contention import BatchWork, StoreMethods, one_statement
from relet.store.db.db_connection import Row, Tx, run_script
from relet.store.db.retention import retention_params
from relet.store.dependencies.consequences import Moved, consequences
from relet.store.jobs.deletion import abandon_batches, erase
from relet.store.limits.breakers import wake_postponed, wake_selected_postponed
from relet.store.metrics.costs import cost_pruning_work
from relet.store.metrics.health import forget_retired_queues
from relet.store.metrics.run_stats import metrics_pruning_work
from relet.store.port.isolation import Selection
from relet.store.port.page import FIRST_ID, LAST_ID
from relet.store.port.pending_work import PendingWork
from relet.store.port.values import Pruned

IDLE_TENANT_US = 3600 * SECOND
"""How long after its last enqueue a tenant (such as a customer) is removed from a queue, if it has no jobs left."""

_GATED = int(Flag.GATED)


class MaintenanceMethods(StoreMethods):
    """Store methods for the workers' background work: finding what is needed, readying due jobs, deleting old data."""

    def promote(self, limit: int) -> list[tuple[str, int]]:
        """Move up to `limit` scheduled jobs that are due to `ready`, and return (queue, count) pairs.

        If a circuit breaker has closed, up to `limit` of the jobs that it had postponed are also rescheduled to run
        soon.
        """
        whole = partial(self._promote_together, limit)
        return sorted(self.isolation.with_fallback("promote", whole, partial(self._promote_separately, limit)).items())

    def _promote_together(self, limit: int) -> Counter[str]:
        with self._db.write() as tx:
            tx.all("resume_due")
            tx.run("reopen_due")
            wake_postponed(tx, limit)
            promoted = self._promote(tx, limit)
            return _admit_promoted(tx, promoted, tx.all("gate_due", limit=limit))

    def _promote_separately(self, limit: int) -> Counter[str]:
        self._write_batch("queues to resume", _resume_queues)
        self._write_batch("jobs of closed breakers", wake_selected_postponed, limit)
        counts = self._write_batch("due jobs", _promote_jobs, limit)
        counts += self._write_batch("due limits", _admit_at_due_limits, limit)
        return sum(counts, Counter[str]())

    def _promote(self, tx: Tx, limit: int) -> list[Row]:
        """Remove the jobs that are now due from the table `scheduled`, and make the ordinary ones ready.

        Returns one tuple per job:

        - `(queue, None, 0)` if the job is now ready.
        - `(queue, job id, job flags)` if the caller must make it ready. This applies to jobs with a concurrency limit,
          a rate limit or fair sharing among tenants.

        A database engine may override this method with a faster version.
        """
        promoted = tx.all("promote_due", limit=limit) + tx.all("promote_special", limit=limit)
        if promoted:
            tx.run("promote_clear")
        return promoted

    def pending_work(
        self, soon_us: int, depth_us: int, session_id: bytes | None = None, tasks: Sequence[str] = ()
    ) -> frozenset[PendingWork]:
        """Return the kinds of background work that are due now or within `soon_us`, using one query.

        - `depth_us`: how often the queue lengths must be recorded.
        - `tasks`: the tasks whose jobs the caller can import from the table `inbox`, where other programs insert jobs
          with plain SQL.
        """
        with self._db.single_read() as tx:
            (row,) = tx.all(
                "pending_work",
                soon_us=soon_us,
                depth_us=depth_us,
                session_id=session_id,
                webhook_queue=QUEUE,
                tasks=msgspec.json.encode(tasks).decode(),
            )
        return frozenset(kind for kind, is_pending in zip(PendingWork, row, strict=True) if is_pending)

    def newer_peers(self, session_id: bytes, most: int) -> int:
        """Count the live workers that started after this one and have the same tasks, queues and version, up to `most`."""
        with self._db.single_read() as tx:
            return tx.all("session_newer_peers", session_id=session_id, most=most)[0][0]

    def next_due(self) -> int | None:
        """Return the time at which the next scheduled job is due, or None if there is none."""
        with self._db.single_read() as tx:
            due: int | None = tx.all("promote_next")[0][0]
            return due

    def recorded_retention(self) -> list[WorkerRetention]:
        """Return the retention that workers have recorded, also if they have exited."""
        with self._db.single_read() as tx:
            rows = tx.all("retention_recorded")
        decode = msgspec.json.decode
        return [
            WorkerRetention(session_id, worker, frozenset(decode(queues)), tasks, decode(kept, type=Retention), *times)
            for session_id, worker, queues, tasks, kept, *times in rows
        ]

    def longest_retention(self, own_us: int = 0) -> Retention:
        """Return the longest periods that workers ask for, each at least `own_us`. No process may delete anything younger."""
        return longest(in_force(self.recorded_retention(), self._read_rows("session_now")[0][0]), own_us)

    def forget_retention(self, session_ids: Sequence[bytes]) -> None:
        """Remove the recorded retention of these workers, unless they are still registered."""
        with self._db.write() as tx:
            tx.many("retention_forget", [{"session_id": session_id} for session_id in session_ids])

    def prune(self, finished_older_us: int, dead_older_us: int, limit: int, after: bytes | None = None) -> Pruned:
        """Delete up to `limit` finished jobs and resolved dead letters older than the given ages.

        The same call deletes a batch of each other kind of expired data, such as unused limit keys and old metrics.

        Pass the previous batch's `position` as `after` to continue it. The call then neither reads the jobs that were
        kept again, nor creates or drops partitions.
        """
        start = position = after or FIRST_ID

        def prune_jobs(tx: Tx, selection: Selection) -> int:
            nonlocal position
            params = retention_params(tx, finished_older_us, start)
            tx.all("prune_job_table_first", least=start)
            old = tx.all("prune_finished", **params, limit=selection.read_limit)
            position = old[-1][0] if len(old) == selection.read_limit else LAST_ID
            return self._prune_jobs(old, dead_older_us, tx, selection)

        pieces: dict[str, BatchWork[int]] = {
            "unused undo jobs": partial(_prune_undo_jobs, dead_older_us),
            "old jobs": prune_jobs,
            "old batches": partial(_prune_batches, finished_older_us),
            "unused limit keys": _prune_limit_keys,
            "old cancel requests": one_statement("prune_controls"),
            "old end notices": one_statement("end_notice_prune", limit=limit),
            "old handlers": one_statement("handler_prune", limit=limit),
            "old sessions": one_statement("prune_sessions", older_us=finished_older_us),
            "old crash records": one_statement("prune_suspects"),
            "old schedule runs": one_statement("prune_firings", older_us=finished_older_us),
            "idle tenants": one_statement("prune_shares", idle_us=IDLE_TENANT_US),
            "queues without tenants": one_statement("prune_fair"),
            **cost_pruning_work(),
            **metrics_pruning_work(),
            "retired queues": partial(forget_retired_queues, finished_older_us),
        }
        if after is not None:
            del pieces["old schedule runs"]  # It reads its whole table, and has left nothing for a later batch.
        counts = self._write_independent("prune", pieces, limit)
        return Pruned(counts["old jobs"], has_more=max(counts.values()) >= limit, position=position)

    def _prune_jobs(self, old: list[Row], dead_older_us: int, tx: Tx, selection: Selection) -> int:
        dead = tx.all("prune_dead", older_us=dead_older_us, limit=selection.read_limit - len(old))
        chosen = selection.take(old + dead, "job")
        abandon_batches(tx, sorted(job_id for (job_id,) in set(chosen).intersection(dead)))
        return self._erase(tx, [job_id for (job_id,) in chosen])

    def _erase(self, tx: Tx, job_ids: Sequence[bytes]) -> int:
        """Delete these jobs and return the number deleted. Engines may override this with a faster version."""
        erase(tx, job_ids)
        return len(job_ids)


def _admit_promoted(tx: Tx, promoted: Sequence[Row], due_gates: Iterable[Row]) -> Counter[str]:
    """Apply concurrency limits, rate limits and tenant fairness to `promoted`, the jobs whose delay has just ended.

    Returns how many jobs became ready in each queue, including jobs to which none of these rules apply.
    """
    queues = Counter(queue for queue, _, flags in promoted if not flags & _GATED)
    moves = [Moved(job_id, flags, State.WAITING) for _, job_id, flags in promoted if flags]
    return queues + run_script(tx, consequences(moves, due_gates))


def _resume_queues(tx: Tx, selection: Selection) -> None:
    rows = [{"queue": queue} for (queue,) in selection.take(tx.all("isolated_due_queues"), "queue")]
    tx.many("isolated_resume", rows)
    tx.many("isolated_reopen", rows)


def _promote_jobs(tx: Tx, selection: Selection) -> Counter[str]:
    due = selection.take(tx.all("isolated_due_jobs", limit=selection.read_limit), "job")
    rows = [{"job_id": job_id} for (job_id,) in due]
    promoted = tx.each("isolated_promote_ready", rows) + tx.each("isolated_promote_special", rows)
    tx.many("cancel_scheduled", rows)
    return _admit_promoted(tx, promoted, ())


def _admit_at_due_limits(tx: Tx, selection: Selection) -> Counter[str]:
    return _admit_promoted(tx, (), selection.take(tx.all("gate_due", limit=selection.read_limit), "limit", tuple))


def _prune_batches(older_us: int, tx: Tx, selection: Selection) -> int:
    old = tx.all("prune_batches", **retention_params(tx, older_us), limit=selection.read_limit)
    batches = [{"batch_id": batch} for (batch,) in selection.take(old, "batch")]
    tx.many("erase_members", batches)
    tx.many("erase_batch", batches)
    return len(batches)


def _prune_limit_keys(tx: Tx, selection: Selection) -> int:
    unused = selection.take(tx.all("prune_gates", limit=selection.read_limit), "limit", tuple)
    erased = tx.each("erase_gate", [{"limit_name": name, "key": key} for name, key in unused])
    tx.many("erase_tallies", [{"limit_name": name, "key": key} for name, key in erased])
    return len(erased)


def _prune_undo_jobs(older_us: int, tx: Tx, selection: Selection) -> int:
    """Delete the unused undo jobs of dead flows that an operator has marked as resolved.

    Relet creates a flow's undo job in advance, in case the flow fails. If the flow has no steps to undo, that job keeps
    waiting, and would prevent the flow from ever being deleted.
    """
    rows = selection.take(tx.all("undo_idle", older_us=older_us, limit=selection.read_limit), "job")
    if idle := [job_id for (job_id,) in rows]:
        tx.many("free_waiting", [{"job_id": job_id} for job_id in idle])
        erase(tx, idle)
    return len(idle)
