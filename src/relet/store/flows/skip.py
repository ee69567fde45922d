"""Wake a waiting flow early, by ending its `flow.sleep` or making its `flow.wait_for` time out."""

from __future__ import annotations

from relet.errors import Refused
from relet.formats.ids import id_text
from relet.formats.textsafe import storable
from relet.job.steps import StepKind, StepRow, StepState
from relet.rules.why.flows import find_step
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import flows_among, steps_of_round
from relet.store.flows.waits import wait_params_of


def skip_step(tx: Tx, job_id: bytes, step: str, by: str) -> StepRow:
    """End a flow's sleep or timed wait early, so that the flow is woken. Return the step as it was before.

    `step` is the step's label. Raises NotFound if the flow has no such step, and Refused if the step cannot be skipped.
    """
    flow = next(iter(flows_among(tx, [job_id])), None)
    if flow is None or flow.state.ended:
        problem = "has no recorded steps" if flow is None else f"has ended (it is {flow.state})"
        raise Refused(
            f"No step of job {id_text(job_id)} can be skipped, because the job {problem}. Nothing was changed."
        )
    rows = steps_of_round(tx, flow)
    open_rows = [row for row in rows if row.state is StepState.OPEN]
    row = find_step(rows if any(row.label == step for row in rows) else open_rows, step, "unfinished step")
    if row.kind not in (StepKind.SLEEP, StepKind.WAIT):
        raise Refused(f"The step {row.label} cannot be skipped, because it is neither a sleep nor a wait for an event.")
    if row.due_at is None and row.state is StepState.OPEN:
        raise Refused(
            f"The wait for {row.label} cannot be skipped. Skipping makes a wait time out, but this one has no "
            f"timeout. Nothing was changed. Emit the event {row.event!r} instead."
        )
    if not any(tx.many("step_skip", [wait_params_of(row) | {"by": storable(by)}])):
        raise Refused(f"The step {row.label} has already ended, so it cannot be skipped. Nothing was changed.")
    return row
