"""Restore the jobs that were cancelled because of a dead job, in the transaction that retries it or later.

A restored job keeps its id, and is stored like a job that was just enqueued: it is `waiting`, and its dependencies are
unresolved. It returns to its place in its order key's line. `resolve_dependencies` does the rest after the commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from relet.errors import Refused
from relet.formats.duration import MAX_US
from relet.formats.ids import id_text
from relet.formats.textsafe import storable
from relet.job.dependencies import topological_order
from relet.job.job import After, Flag, NewJob, Options, ParentEnd, options_of
from relet.job.state import State
from relet.store.db.db_connection import Tx
from relet.store.db.options import without_time_limits
from relet.store.db.script import run_script
from relet.store.dependencies import order_keys
from relet.store.dependencies.skipped import CancelledJob, ClosedEdge, batch_of, find_skipped
from relet.store.dependencies.stored_keys import key_range, next_key
from relet.store.dependencies.waits import find_cycle
from relet.store.jobs.reorder import job_params

Retried = Mapping[bytes, str | None]
"""The stored options of the dead jobs that are being retried, by job id."""


class RetryRefused(Refused):
    """Raised when the retry of the job `job_id` proves impossible after it has begun. It must be rolled back."""

    job_id = b""


def restore_dependents(tx: Tx, retried: Retried, by: str) -> list[CancelledJob]:
    """Restore the skipped jobs that can run if the retried jobs succeed. Raises RetryRefused.

    Call this after locking the dead letters, and before requeuing them. Afterwards, pass the result to
    `refuse_cycles`. It lists the restored jobs that other jobs are waiting for.
    """
    skipped, prospects = _lock_skipped(tx, retried)
    for job_id, options in retried.items():
        prospects.note_retried(job_id, options)
    return _restore(tx, _choose(skipped, prospects), retried, by)


def restore_after_retry(tx: Tx, job_id: bytes, by: str) -> bool:
    """Restore the skipped jobs that an earlier retry of this job has left cancelled. Return whether there were any."""
    retried: Retried = {row[0]: row[1] for row in tx.each("job_options", job_params([job_id]))}
    if not retried:
        return False
    jobs = _choose(*_lock_skipped(tx, retried))
    refuse_cycles(tx, _restore(tx, jobs, retried, by))
    return bool(jobs)


def _choose(skipped: Mapping[bytes, CancelledJob], prospects: _Prospects) -> list[CancelledJob]:
    """Return the skipped jobs that can still run, parents first."""
    jobs: list[CancelledJob] = []
    for job in _parents_first(skipped):
        if prospects.can_run(job):
            prospects.note_restored(job)
            jobs.append(job)
    return jobs


def _restore(tx: Tx, jobs: Sequence[CancelledJob], retried: Retried, by: str) -> list[CancelledJob]:
    if not jobs:
        return []
    batches = Counter(batch for job in jobs if (batch := batch_of(job.options)))
    nodes = sorted([*batches, *(job.id for job in jobs)])
    awaited = {node for (node,) in tx.each("edge_awaited", job_params(nodes))}
    _take_unique_keys(tx, jobs, retried)
    # Children that have not been told of the cancellation yet simply go on waiting.
    tx.many("fan_out_delete", [{"parent_id": node} for node in nodes])
    tx.many("batch_restore", [{"batch_id": batch, "cancelled": batches[batch]} for batch in sorted(batches)])
    awaited.update(_move_to_waiting(tx, jobs, by))
    return [job for job in jobs if job.id in awaited or batch_of(job.options) in awaited]


def refuse_cycles(tx: Tx, restored: Sequence[CancelledJob]) -> None:
    """Raise RetryRefused if one of these jobs now waits for itself, for example through its order key."""
    for job in restored:
        if run_script(tx, find_cycle(job.id)) is not None:
            raise _refusal(job, "would wait for a job that waits for it", "Cancel the jobs that still wait for it")


class _Prospects:
    """Tracks which parents can still succeed, while jobs are chosen for restoring."""

    def __init__(self, tx: Tx, parents: Collection[bytes]) -> None:
        """Lock the batches among `parents`, and read the states of the jobs among them."""
        batches = tx.each("parent_lock_batch", [{"parent_id": parent} for parent in sorted(parents)])
        self._dead: dict[bytes, int] = {batch: dead for batch, _, dead, _ in batches}
        """The number of dead jobs in each batch. A job counts as a batch of one."""
        self._cancelled: dict[bytes, int] = {batch: given_up for batch, _, _, given_up in batches}
        for state, job_id in tx.each("job_state", job_params(sorted(parents))):
            self._dead[job_id] = int(state == State.DEAD)
            self._cancelled[job_id] = int(state == State.CANCELLED)

    def note_retried(self, job_id: bytes, options: str | None) -> None:
        for node in self._dead.keys() & {job_id, batch_of(options)}:
            self._dead[node] -= 1

    def note_restored(self, job: CancelledJob) -> None:
        for node in self._cancelled.keys() & {job.id, batch_of(job.options)}:
            self._cancelled[node] -= 1

    def can_run(self, job: CancelledJob) -> bool:
        if options_of(job.options).flow is not None:  # Its flow has already received the cancellation.
            return False
        if any(edge.parent_id not in self._dead for edge in job.edges):  # It may need a deleted parent's result.
            return False
        return any(all(map(self._can_be_met, call)) for call in job.calls)

    def _can_be_met(self, edge: ClosedEdge) -> bool:
        if edge.is_met or edge.need != ParentEnd.SUCCESS:
            return not edge.has_failed
        return not self._cancelled[edge.parent_id] and bool(edge.hold or not self._dead[edge.parent_id])


def _lock_skipped(tx: Tx, retried: Retried) -> tuple[dict[bytes, CancelledJob], _Prospects]:
    """Lock the skipped jobs and their finished parents, so that none is deleted, and then their batches.

    The search is repeated under the locks. Meanwhile a batch may have ended and skipped its callback, or the retry of
    another parent may have restored a job.
    """
    skipped = find_skipped(tx, retried)
    while True:
        options = [*retried.values(), *(job.options for job in skipped.values())]
        batches = {batch for text in options if (batch := batch_of(text))}
        parents = {edge.parent_id for job in skipped.values() for edge in job.edges}
        tx.each("lock_finished", job_params(sorted(parents | skipped.keys())))
        tx.each("fan_out_lock", [{"parent_id": node} for node in sorted(batches | skipped.keys())])
        prospects = _Prospects(tx, parents | batches)
        locked, skipped = skipped, find_skipped(tx, retried)
        if skipped.keys() <= locked.keys():
            return skipped, prospects


def _parents_first(skipped: Mapping[bytes, CancelledJob]) -> list[CancelledJob]:
    """Sort the jobs by age, but each after the jobs that it will wait for."""
    graph = [
        NewJob(
            job.id,
            job.task,
            options=Options(batch=options_of(job.options).batch),
            after=tuple(After(edge.parent_id) for edge in job.edges if not edge.is_met),
        )
        for _, job in sorted(skipped.items())
    ]
    return [skipped[job.id] for job in topological_order(graph)]


def _take_unique_keys(tx: Tx, jobs: Sequence[CancelledJob], retried: Retried) -> None:
    """Give the jobs their unique keys back. Jobs of this retry that share a key run one after another."""
    own = {*retried, *(job.id for job in jobs)}
    for job in jobs:
        if (key := options_of(job.options).unique) is None:
            continue
        runs = tx.all("unique_runs", **key_range(job.task, key))
        tx.all("retry_unique", task=job.task, key=next_key(runs[-1][1]) if runs else key, job_id=job.id)
        # Read the holders again, because taking the key may have waited for a concurrent enqueue.
        for holder, _ in [*runs, *tx.all("unique_runs", **key_range(job.task, key))]:
            if holder not in own:
                obstacle = f"needs the unique key {key!r}, which is held by job {id_text(holder)}"
                raise _refusal(job, obstacle, "Wait until that job has ended")


def _move_to_waiting(tx: Tx, jobs: Sequence[CancelledJob], by: str) -> list[bytes]:
    """Return the ids of the jobs that went ahead of another job with their order key."""
    rows = job_params([job.id for job in jobs])
    edges = [(job.id, edge.parent_id) for job in jobs for edge in job.edges if not edge.is_met]
    tx.many("dependent_reopen_edge", [{"child_id": child, "parent_id": parent} for child, parent in sorted(edges)])
    open_edges = Counter(child for child, _ in edges)
    parents = {job_id for (job_id,) in tx.each("edge_awaited", rows)}
    as_new = [NewJob(job.id, job.task, options=options_of(job.options), is_parent=job.id in parents) for job in jobs]
    flags = {job.id: job.flags for job in as_new}
    flags |= {job.id: flags[job.id] | Flag.MERGED for job in jobs if len(job.calls) > 1}
    tx.many(
        "dependent_waiting",
        [{"job_id": job.id, "flags": int(flags[job.id]), "edges": open_edges[job.id]} for job in jobs],
    )
    tx.many("erase_finished", rows)
    tx.many("retry_options", [{"job_id": job.id, "options": without_time_limits(job.options, MAX_US)} for job in jobs])
    message = storable(f"restored with the retry of a dependency by {by}")
    tx.many("dependent_log", [{**row, "message": message} for row in rows])
    return run_script(tx, order_keys.restore(order_keys.keys_of(as_new)))


def _refusal(job: CancelledJob, obstacle: str, remedy: str) -> RetryRefused:
    refusal = RetryRefused(
        f"Job {id_text(job.origin)} cannot be retried with its dependents: job {id_text(job.id)} {obstacle}. Nothing "
        f"was changed. {remedy}, or retry without dependents."
    )
    refusal.job_id = job.origin
    return refusal
