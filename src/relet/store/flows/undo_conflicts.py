"""Keep a flow from running while a failed flow with the same unique key is being undone.

A separate job undoes the failed flow's steps, and holds the unique key meanwhile (see
`relet.store.dependencies.undo_keys`). This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from relet.job.job import options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.db_connection import SqlScript, SqlStep
from relet.store.dependencies.flow_trees import unfinished_below
from relet.store.dependencies.next_runs import wait_after_claim
from relet.store.dependencies.stored_keys import key_range
from relet.store.dependencies.waits import waits_for


def undo_holding(task: str, key: str) -> SqlScript[bytes | None]:
    """Return the id of the unfinished undo job of a flow with this task and unique key, or None."""
    rows = yield SqlStep("undo_with_key", [{"task": task + UNDO_SUFFIX, "key": key}], fetch=True)
    return rows[0][0] if rows else None


def undo_ahead_of(flow_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the id of the undo job that a new flow must wait for, or None if the flow may start.

    If the undo job is itself waiting for the new flow, the result is None, to avoid a deadlock.
    """
    undo_id = yield from undo_holding(task, key)
    return None if undo_id is None or (yield from waits_for([undo_id], flow_id)) else undo_id


def wait_for_undos(flow_ids: Sequence[bytes]) -> SqlScript[None]:
    """Make each of these flows depend on the undo job of an earlier flow with its unique key, if there is one.

    Call this right after the flows change from `running` to `scheduled`.
    """
    for flow_id, task, options in (yield SqlStep("flow_unique_key", [{"job_id": job} for job in flow_ids], fetch=True)):
        if undo_id := (yield from undo_ahead_of(flow_id, task, options_of(options).unique or "")):
            yield from wait_after_claim(flow_id, undo_id)


def rival_of_undo(flow_id: bytes, undo_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the id of a job that prevents undoing this failed flow now, or None.

    That is an unfinished job with the flow's unique key. It may work on the same data, so the undo could reverse its
    work too. A job that is waiting for the flow or for its undo job does not count, because it cannot start until the
    undo is over.
    """
    # Lock the flow's unique key, by inserting a row for it and deleting that row again.
    # A concurrent enqueue with this key then waits for this commit, and so sees the undo job.
    yield SqlStep("retry_unique", [{"task": task, "key": key, "job_id": flow_id}], fetch=True)
    yield SqlStep("cancel_unique", [{"job_id": flow_id}])
    for other, _ in (yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)):
        if not ((yield from waits_for([other], flow_id)) or (yield from waits_for([other], undo_id))):
            return other
    other_undo = yield from undo_holding(task, key)
    return None if other_undo == undo_id else other_undo


def rival_of_retry(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the id of a conflicting job that prevents this job from being retried, or None.

    A flow must not run while another flow with the same unique key is being undone. For two such flows, A and B:
    - A cannot be retried while B is being undone.
    - The job that undoes B cannot be retried until A has finished.
    """
    if task.endswith(UNDO_SUFFIX):
        for (flow_id,) in (yield SqlStep("undo_of_flow", [{"job_id": job_id}], fetch=True)):
            return (yield from rival_of_undo(flow_id, job_id, task.removesuffix(UNDO_SUFFIX), key))
    return (yield from undo_holding(task, key))


def unfinished_descendant(flow_id: bytes, undo_id: bytes) -> SqlScript[bytes | None]:
    """Return the id of an unfinished job that this flow has started, or None if all have ended.

    This covers the flow's child jobs, the jobs of nested flows, and the jobs that undo nested flows. Until they have
    all ended, the next job with the flow's unique key or order key must wait.

    `undo_id` is the job that undoes this flow. A job that is itself waiting for `undo_id` is ignored, because waiting
    for it would deadlock.
    """
    for job_id in (yield from unfinished_below([flow_id])):
        if not (yield from waits_for([job_id], undo_id, _awaited_by_undo_jobs)):
            return job_id
    return None


def _awaited_by_undo_jobs(job_ids: Collection[bytes]) -> SqlScript[set[bytes]]:
    """Return the jobs that the undo jobs in `job_ids` are waiting for: their flows' unfinished descendants.

    Only the deadlock check of undo jobs needs to know about these waits. If such a wait becomes part of a cycle, the
    undo job notices that and stops waiting.
    """
    flows = yield SqlStep("undo_of_flow", [{"job_id": job_id} for job_id in sorted(job_ids)], fetch=True)
    return set((yield from unfinished_below([flow_id for (flow_id,) in flows])))
