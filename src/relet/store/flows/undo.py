"""Create and start the job that rolls back a failed flow's completed steps (its "undo job").

This module also refuses to retry or delete a flow if that would conflict with its rollback.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from uuid import UUID

from relet.errors import Refused, UniqueConflict
from relet.job.ids import id_text
from relet.job.job import Flag
from relet.job.state import State
from relet.store.db.arguments import set_arguments
from relet.store.db.db_connection import Tx
from relet.store.db.script import run_script
from relet.store.flows.undo_conflicts import rival_of_undo
from relet.store.port.flows import FlowRow, StepRecord


def enqueue_undo(tx: Tx, records: Mapping[bytes, StepRecord]) -> None:
    """Create the job that can roll back each of these flows, unless the flow already has one.

    That job stays idle until its flow fails. The caller must have locked the flows' rows in the table `running`.
    """
    created = tx.each("undo_name", [{"job_id": flow, "id": records[flow].undo_id} for flow in sorted(records)])
    rows = [
        {"job_id": flow, "id": undo, "options": records[flow].undo_options, "flags": int(Flag.PARENT)}
        for flow, undo in created
    ]
    if rows:
        for name in ("undo_job", "undo_flow", "undo_waiting", "undo_edge", "flow_flag"):
            tx.many(name, rows)
        # The rollback job has no arguments, but encrypt them anyway. Only a worker that has the encryption key, and so
        # can read the flow's steps, will then claim it.
        if tx.cipher is not None:
            run_script(tx, set_arguments({undo: tx.cipher.keys.encrypt("{}") for _, undo in created}))


def release_needed_undos(tx: Tx, job_ids: Iterable[bytes]) -> None:
    """Start rolling back these flows, which are failing on purpose and will not be retried.

    A flow with no steps to roll back is skipped.
    """
    for (job_id,) in tx.each("undo_needed", [{"job_id": job_id} for job_id in sorted(job_ids)]):
        release_undo(tx, job_id)


def release_undo(tx: Tx, job_id: bytes) -> bool:
    """Start the rollback of a dead flow, by letting the job that undoes its steps run.

    Returns False if the flow has no such job, or if that job is no longer waiting to be started.
    """
    return bool(tx.all("undo_unhold", job_id=job_id)) and tx.run("undo_released", job_id=job_id) > 0


def refuse_undo_if_key_is_held(tx: Tx, flow: FlowRow, key: str | None) -> None:
    """Raise UniqueConflict if another job has taken the unique key of this dead flow."""
    if key is None or flow.undo_id is None:
        return
    if rival := run_script(tx, rival_of_undo(flow.job_id, flow.undo_id, flow.task, key)):
        raise UniqueConflict(
            f"Flow {id_text(flow.job_id)} cannot be undone now: its unique key {key!r} is held by job "
            f"{id_text(rival)}. Both may work on the same data, so undoing the flow's steps could reverse that job's "
            "work too. Nothing was changed. Wait for that job or cancel it, then check whether the flow still needs "
            "to be undone.",
            key=key,
            holder=UUID(bytes=rival),
        )


def refuse_retry(flow: FlowRow, *, other_arguments: bool = False) -> None:
    """Raise Refused if this dead flow cannot be retried now."""
    name = f"Flow {id_text(flow.job_id)}"
    if other_arguments:
        raise Refused(
            f"{name} cannot be retried with other arguments: its recorded steps ran with the old arguments. Nothing "
            "was "
            "changed. Retry it as it is, or enqueue a new one."
        )
    if flow.abandoned:
        raise Refused(
            f"{name} cannot be retried: its undo job was deleted or cancelled before it had reversed all finished "
            "steps. A retry starts from the beginning, so steps that were not undone would be done twice. Nothing "
            "was changed. Undo the rest by hand, then enqueue a new flow."
        )
    if flow.released and flow.undo_id is not None and flow.undo_state is not State.SUCCEEDED:
        raise Refused(
            f"{name} cannot be retried while it is being undone. Job {id_text(flow.undo_id)}, which reverses its "
            f"finished steps, is {flow.undo_state}. Nothing was changed. Retry the flow when that job has succeeded, "
            "or enqueue a new one."
        )


def refuse_child_retry(tx: Tx, job_id: bytes, flow: str | None) -> None:
    """Raise Refused if this dead job is the child of a flow that was cancelled or undone.

    `flow` is the flow id from the job's options.
    """
    if flow is not None and tx.all("flow_gave_up", job_id=(flow_id := bytes.fromhex(flow)), child_id=job_id):
        raise Refused(
            f"Job {id_text(job_id)} cannot be retried: its flow {id_text(flow_id)} was cancelled or undone, or "
            "retried from an earlier step, and no longer uses this job. Nothing was changed. Mark the job as "
            "resolved, or delete it. A retry of the flow creates a new job for this work."
        )


def reopen_flow(tx: Tx, flow: FlowRow) -> list[bytes]:
    """Prepare a dead flow for a retry. Return the ids of the failed child jobs that must be retried with it.

    A flow that was undone restarts from the beginning. Any other flow resumes at the steps that made it fail.
    """
    if flow.released:
        for name in ("flow_next_round", "round_new_mark", "cursor_erase_all"):
            tx.run(name, job_id=flow.job_id)
        return []
    # The job that would roll this flow back was cancelled, so forget it. A new one is created when the flow saves its
    # next step.
    if flow.undo_state is not State.WAITING:
        tx.run("flow_without_undo", job_id=flow.job_id)
    tx.all("step_lock_children", job_id=flow.job_id)
    tx.run("step_recovered", job_id=flow.job_id, round=flow.round)
    children = [child for (child,) in tx.all("step_reopen", job_id=flow.job_id, round=flow.round) if child is not None]
    tx.run("step_clear_due", job_id=flow.job_id)
    return children


def refuse_delete(tx: Tx, flow: FlowRow) -> None:
    """Raise Refused if this flow's stored steps are still needed in order to undo them."""
    job_id = flow.job_id
    if flow.undo_id is None or flow.undo_state in (State.SUCCEEDED, State.CANCELLED):
        return
    undo = id_text(flow.undo_id)
    is_needed = bool(tx.all("undo_needed", job_id=job_id))
    # An undo job that was started can still be waiting, behind other jobs with the flow's order key.
    if flow.undo_state is not State.WAITING or (is_needed and flow.released):
        raise Refused(
            f"Flow {id_text(job_id)} was not deleted, because it is being undone. Job {undo}, which reverses its "
            f"finished steps, is {flow.undo_state}. Delete the flow when that job has succeeded."
        )
    if is_needed:
        raise Refused(
            f"Flow {id_text(job_id)} was not deleted, because it has steps that were not undone, and deleting it "
            f"would make that impossible. To reverse those steps, run `relet dead undo {id_text(job_id)}`. To keep "
            f"their effects, cancel the job that would reverse them with `relet jobs cancel {undo}`. Then delete the "
            "flow."
        )
