"""Reset the saved steps of a dead flow, from a chosen step onwards, so that a retry runs them again.

The steps' rows are not deleted. Their column `round` is made negative, which hides them from event delivery, rollbacks
and displays. A step that runs again gets a new row. The hidden row is still needed to give that step a new idempotency
key, and to tell a waiting step which events are too old for it.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import asdict

from relet.errors import Refused
from relet.job.ids import id_text
from relet.job.state import State
from relet.job.steps import StepRow
from relet.job.why.flows import find_step, steps_to_undo
from relet.job.why.words import listed
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import flows_among, steps_of_round
from relet.store.flows.requirement import require_current_workers
from relet.store.port.flows import FlowRow


def records_to_reset(tx: Tx, job_id: bytes, step: str) -> list[StepRow]:
    """Return the saved steps that run again if a dead flow is retried from the step labelled `step`.

    They are that step and all steps first requested after it. Raises NotFound if the flow has no such step, and Refused
    if the steps cannot be reset.
    """
    flow = next(iter(flows_among(tx, [job_id])), None)
    if flow is None or flow.undoes is not None:
        problem = "has no recorded steps" if flow is None else "is an undo job"
        raise Refused(f"Job {id_text(job_id)} {problem}. Nothing was changed. Retry it without choosing a step.")
    if flow.released:
        raise Refused(
            f"Flow {id_text(job_id)} has failed, and Relet has started to undo its steps, so it can only be retried "
            "from the beginning. Nothing was changed. Retry it without choosing a step."
        )
    rows = steps_of_round(tx, flow)
    first = find_step(rows, step, "recorded step")
    reset = [row for row in rows if row.seq >= first.seq]
    _refuse_lost_effects(tx, flow, reset)
    return reset


def _refuse_lost_effects(tx: Tx, flow: FlowRow, rows: Sequence[StepRow]) -> None:
    """Raise Refused if resetting these flow steps would lose track of a running job or of work to roll back."""
    prefix = f"Flow {id_text(flow.job_id)} cannot be retried from {rows[0].label}"
    children = {row.child_id: row for row in rows if row.child_id is not None}
    child_flows = flows_among(tx, children)
    undo_ids = {child.undo_id: child.job_id for child in child_flows if child.undo_id and child.released}
    states = tx.each("job_state", [{"job_id": job_id} for job_id in (*children, *undo_ids)])
    active: list[bytes] = [job_id for state, job_id in states if not State(state).ended]
    if unfinished := [undo_ids.get(job_id, job_id) for job_id in active]:
        raise Refused(
            f"{prefix}: these child jobs have not ended: {listed([children[job_id].label for job_id in unfinished])}. "
            "Nothing was changed. Wait for them or cancel them, then retry."
        )
    held = {child.job_id for child in child_flows if child.undo_state is State.WAITING}
    needed = [children[job_id] for (job_id,) in tx.each("undo_needed", [{"job_id": job_id} for job_id in held])]
    if in_effect := [*steps_to_undo(rows), *needed]:
        raise Refused(
            f"{prefix}: the retry would discard the saved results of these steps, so their effects could then no "
            f"longer be undone: {listed([row.label for row in in_effect])}. Nothing was changed. Choose a later step, "
            f"or undo the flow and retry it from the beginning: relet dead undo {id_text(flow.job_id)}"
        )


def reset_records(tx: Tx, rows: Sequence[StepRow]) -> None:
    """Mark these saved steps of a dead flow as reset, so that a retry runs them again.

    The caller must have numbered all new events with `assign_positions`, and locked the flow's dead letter.
    """
    params = [asdict(row) | {"n": int(row.has_succeeded)} for row in sorted(rows, key=lambda row: (row.name, row.key))]
    for name in ("step_keep_reset", "wait_erase"):
        tx.many(name, params)
    (flow,) = flows_among(tx, [rows[0].job_id])
    tx.run("flow_mark_reset", job_id=flow.job_id)
    # A reset step gets a new idempotency key. Workers with an older version of Relet would run it, or roll it back,
    # under the old key, so keep them from claiming the flow.
    require_current_workers(tx, flow.job_id)
    if flow.undo_id is not None and tx.all("round_lock_undo", job_id=flow.undo_id):
        require_current_workers(tx, flow.undo_id)
