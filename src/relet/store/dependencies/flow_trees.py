"""Walk and cancel the *tree* of a flow: the child jobs that it waits for, their child jobs, and so on.

`flow.run`, `flow.run_all` and direct calls add to the tree. `flow.start` and `enqueue` begin a new one. The links are
the flows' step records, in `step.child_id`. This module does no I/O, and locks no job, so it also works in the
application's transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.state import State
from relet.store.db.db_connection import Row, SqlScript, SqlStep

BY_FLOW = "its flow"
"""Stands for the user in an action that a flow takes on its child jobs."""


def walk(flow_ids: Iterable[bytes], statement: str) -> SqlScript[list[Row]]:
    """Return the rows of `statement` for these flows and for the flows below them, level by level.

    The statement takes `:job_id`. Each of its rows begins with the flow's id, a child's id, and whether the walk goes
    on below that child.
    """
    rows: list[Row] = []
    seen = level = set(flow_ids)
    while level:
        found = yield SqlStep(statement, [{"job_id": flow_id} for flow_id in sorted(level)], fetch=True)
        rows += found
        level = {child_id for _, child_id, is_flow, *_ in found if is_flow} - seen
        seen = seen | level
    return rows


def unfinished_below(flow_ids: Iterable[bytes]) -> SqlScript[list[bytes]]:
    """Return the unfinished jobs below these flows, including the undo jobs of child flows that are being undone."""
    rows = yield from walk(flow_ids, "tree_unfinished")
    return [child if is_open else undo for _, child, _, is_open, undo, undo_is_open in rows if is_open or undo_is_open]


def needless_undos(flow_ids: Iterable[bytes]) -> SqlScript[dict[bytes, bytes]]:
    """Return the waiting undo job of each of these flows whose whole tree has no step with an undo, by flow."""
    undo_ids: dict[bytes, bytes] = {}
    for flow_id, undo_id in (yield SqlStep("undo_held", [{"job_id": each} for each in sorted(flow_ids)], fetch=True)):
        if not any(has_undo for *_, has_undo in (yield from walk([flow_id], "tree_undos"))):
            undo_ids[flow_id] = undo_id  # noqa: PERF403  a comprehension cannot yield
    return undo_ids


def request_cancel(reasons: Mapping[bytes, str], by: str, grace_us: int | None = None) -> SqlScript[None]:
    """Request the cancel of these jobs, each with its reason. Without `grace_us`, the worker's `cancel_grace` applies.

    A job with a request never starts. Its worker stops it if it is running, and otherwise `honour_cancels` ends it.
    """
    rows = [{"job_id": job_id, "reason": reasons[job_id], "by": by, "grace_us": grace_us} for job_id in sorted(reasons)]
    yield SqlStep("cancel_request_default_grace" if grace_us is None else "cancel_request", rows)


def request_cancel_below(
    flow_ids: Iterable[bytes], by: str = BY_FLOW, grace_us: int | None = None
) -> SqlScript[list[bytes]]:
    """Request the cancel of the unfinished jobs below these flows, and return their ids."""
    rows = filter(may_stop, (yield from walk(flow_ids, "tree_to_cancel")))
    reasons = {child_id: f"flow {id_text(flow_id)} was given up" for flow_id, child_id, *_ in rows}
    if reasons:
        yield from request_cancel(reasons, by, grace_us)
    return sorted(reasons)


def request_cancel_of_trees(
    job_ids: Iterable[bytes], reason: str, by: str, grace_us: int | None = None
) -> SqlScript[dict[bytes, State]]:
    """Request the cancel of the unfinished ones among these jobs, and of their trees. Return each existing job's state."""
    rows = yield SqlStep("job_state", [{"job_id": job_id} for job_id in job_ids], fetch=True)
    states = {job_id: State(state) for state, job_id in rows}
    unfinished = [job_id for job_id, state in states.items() if not state.ended]
    yield from request_cancel(dict.fromkeys(unfinished, reason), by, grace_us)
    yield from request_cancel_below(unfinished, by, grace_us)
    return states


def may_stop(row: Row) -> bool:
    """Return whether to cancel the child job in a row of `tree_to_cancel`.

    A child with `undo=` that has started is left to finish, because half of its work could not be reversed. A child
    flow reverses its own steps, so it can stop at any time.
    """
    _, _, is_flow, claims, options_if_undoable = row
    if claims is None:
        return False
    return bool(is_flow) or options_if_undoable is None or not options_of(options_if_undoable).starts(claims)
