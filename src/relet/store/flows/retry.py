"""Reopen a dead flow for a retry, unless that would repeat or contradict work that is settled."""

from __future__ import annotations

from shlex import quote

from relet.errors import Refused
from relet.formats.ids import id_text
from relet.job.job import Options
from relet.job.state import State
from relet.store.db.db_connection import Tx
from relet.store.flows.interruptions import repeat_warning
from relet.store.flows.reading import steps_of_round
from relet.store.port.failures import LateStep
from relet.store.port.flows import FlowRow


def refuse_retry(tx: Tx, flow: FlowRow, *, other_arguments: bool = False) -> None:
    """Raise Refused if this dead flow cannot continue at the step that has failed."""
    flow_id = id_text(flow.job_id)
    refuse_if_undone(tx, flow)
    if other_arguments:
        raise Refused(
            f"Flow {flow_id} cannot be retried with other arguments: its recorded steps ran with the old arguments. "
            f"Nothing was changed. Retry it as it is, or enqueue a new one.{repeat_warning(tx, flow.job_id)}"
        )
    if late := find_late_step(tx, flow):
        raise Refused(
            f"Flow {flow_id} can be retried only from a step that you choose. It ran {late.label} after "
            f"{late.failed_label} had failed, which may have reversed an earlier step. Nothing was changed. If "
            f"{late.label} has reversed a step, give that step to --from; `relet flows watch {flow_id}` lists them. Only "
            f"if it has reversed none, try {late.failed_label} again with: relet dead retry {flow_id} --from {quote(late.label)}"
        )


def refuse_if_undone(tx: Tx, flow: FlowRow) -> None:
    """Raise Refused if the undo of this flow has begun."""
    if not flow.released:
        return
    flow_id = id_text(flow.job_id)
    if flow.abandoned:
        status = "its undo job was deleted or cancelled. Undo the remaining steps by hand first"
    elif flow.undo_id is not None and flow.undo_state is not State.SUCCEEDED:
        status = (
            f"it is being undone. Its undo job {id_text(flow.undo_id)} is {flow.undo_state}, and must succeed first"
        )
    else:
        status = "it was undone"
    raise Refused(
        f"Flow {flow_id} cannot be retried, because {status}. Nothing was changed. To run all its steps a second time, "
        f"enqueue a copy with `relet jobs again {flow_id}`.{repeat_warning(tx, flow.job_id)}"
    )


def find_late_step(tx: Tx, flow: FlowRow) -> LateStep | None:
    """Return the first step that a dead flow ran after its fatal failure. An undo job is meant to go on after one."""
    if flow.undoes is None:
        for failed_seq, late_seq in tx.all("step_after_failure", job_id=flow.job_id, round=flow.round):
            labels = {row.seq: row.label for row in steps_of_round(tx, flow) if not row.is_memo}
            return LateStep(labels[late_seq], labels[failed_seq])
    return None


def refuse_child_retry(tx: Tx, job_id: bytes, options: Options) -> None:
    """Raise Refused if this dead job is the child of a flow that was cancelled or undone."""
    if options.flow is None:
        return
    flow_id = bytes.fromhex(options.flow)
    if options.discarded or tx.all("flow_gave_up", job_id=flow_id, child_id=job_id):
        raise Refused(
            f"Job {id_text(job_id)} cannot be retried: its flow {id_text(flow_id)} no longer uses this job. The flow "
            "was cancelled or undone, or retried from an earlier step. Nothing was changed. Mark the job as resolved, "
            f"or delete it. To run this work again, enqueue a new flow.{repeat_warning(tx, job_id)}"
        )


def reopen_flow(tx: Tx, flow: FlowRow) -> list[bytes]:
    """Let a dead flow resume at the steps that made it fail. Return the child jobs that must be retried with it."""
    tx.run("flow_mark_revived", job_id=flow.job_id, label=None)
    # If the job that would undo this flow was cancelled, unlink it from the flow.
    # The flow gets a new undo job when it saves its next step.
    if flow.undo_state is not State.WAITING:
        tx.run("flow_without_undo", job_id=flow.job_id)
    tx.all("step_lock_children", job_id=flow.job_id)
    tx.run("step_leave_path", job_id=flow.job_id, round=flow.round)
    tx.run("step_recovered", job_id=flow.job_id, round=flow.round)
    children = [child for (child,) in tx.all("step_reopen", job_id=flow.job_id, round=flow.round) if child is not None]
    tx.run("step_clear_due", job_id=flow.job_id)
    tx.run("value_reopen", job_id=flow.job_id)
    return children
