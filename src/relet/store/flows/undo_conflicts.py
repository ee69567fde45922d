"""Keep an undo job and a flow with the same unique key from running at once. This module does no I/O.

`relet.store.dependencies.undo_keys` describes how the undo job gets the key.
"""

from __future__ import annotations

from collections.abc import Sequence

from relet.job.job import options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.next_runs import key_range
from relet.store.dependencies.waits import waits_for


def undo_holding(task: str, key: str) -> SqlScript[bytes | None]:
    """Return the unfinished undo job that has inherited this unique key of a flow task, if any."""
    rows = yield SqlStep("undo_with_key", [{"task": task + UNDO_SUFFIX, "key": key}], fetch=True)
    return rows[0][0] if rows else None


def undo_ahead_of(flow_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the undo job that this new flow must wait for, if any.

    An undo job that waits for the new flow, for example behind it in a line, does not count: neither could run.
    """
    undo_id = yield from undo_holding(task, key)
    return None if undo_id is None or (yield from waits_for([undo_id], flow_id)) else undo_id


def wait_for_undos(flow_ids: Sequence[bytes]) -> SqlScript[None]:
    """Make these new flows, which have just been settled as `scheduled`, wait for the undo jobs that hold their keys."""
    for flow_id, task, options in (yield SqlStep("flow_unique_key", [{"job_id": job} for job in flow_ids], fetch=True)):
        if undo_id := (yield from undo_ahead_of(flow_id, task, options_of(options).unique or "")):
            row = {"job_id": flow_id, "child_id": flow_id, "parent_id": undo_id, "run_at": None}
            yield SqlStep("recall_scheduled", [row])
            yield SqlStep("cancel_scheduled", [row])
            if (yield SqlStep("next_run_edge", [row], fetch=True)):
                yield SqlStep("next_run_count", [row])
            yield SqlStep("resolve_again", [row])


def rival_of_undo(flow_id: bytes, undo_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return a job whose unique key keeps this undo job of a dead flow from running, or None.

    A job that waits for the flow or its undo job, for example behind it in its line, cannot start and is no rival.
    """
    # Taking the key and giving it back makes a concurrent enqueue wait for the commit, and so find the undo job.
    yield SqlStep("retry_unique", [{"task": task, "key": key, "job_id": flow_id}], fetch=True)
    yield SqlStep("cancel_unique", [{"job_id": flow_id}])
    for other, _ in (yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)):
        if not ((yield from waits_for([other], flow_id)) or (yield from waits_for([other], undo_id))):
            return other
    other_undo = yield from undo_holding(task, key)
    return None if other_undo == undo_id else other_undo


def rival_of_retry(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the undo job that keeps this dead flow from being retried, or the flow that does so for a dead undo job."""
    if task.endswith(UNDO_SUFFIX):
        for (flow_id,) in (yield SqlStep("undo_of_flow", [{"job_id": job_id}], fetch=True)):
            return (yield from rival_of_undo(flow_id, job_id, task.removesuffix(UNDO_SUFFIX), key))
    return (yield from undo_holding(task, key))


def unfinished_descendant(flow_id: bytes, undo_id: bytes) -> SqlScript[bytes | None]:
    """Return a child job of this flow, or an undo job below it, that must end before the flow's keys are free.

    A job that waits for the flow's undo job `undo_id` does not count, because it cannot end first.
    """
    flows = [flow_id]
    while flows:
        rows = yield SqlStep("undo_unfinished_children", [{"job_id": flow} for flow in flows], fetch=True)
        for child, child_is_open, child_undo, undo_is_open in rows:
            job_id = child if child_is_open else child_undo if undo_is_open else None
            if job_id is not None and not (yield from waits_for([job_id], undo_id)):
                return job_id
        flows = [child for child, _, child_undo, _ in rows if child_undo is not None]
    return None
