"""Make a new flow wait while a failed flow with the same unique key or order key is being undone.

When a flow fails, a separate undo job reverses its steps. If a new flow ran meanwhile, its work could be reversed too.
The undo job therefore inherits both keys.

Order key: jobs with the same order key run one at a time. The undo job takes the failed flow's place at the front of
the line. After the undo, the failed flow takes that place back if its failure is meant to block the later jobs.

Unique key: a new flow can still be enqueued during the undo, because keys are unique per task and the undo job has its
own task name. The worker that starts the new flow looks for an undo job with the key, and makes the flow wait for it.
The worker cannot miss the undo job, because the old flow's failure is already committed. This works whichever version
of Relet enqueued the new flow.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from relet.job.job import Flag, options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.db_connection import SqlScript, SqlStep
from relet.store.db.options import with_changes
from relet.store.dependencies import order_keys

Successors = dict[bytes, bytes]
"""Maps a job's id to the id of the job that inherits its place in line, such as a failed flow's undo job."""


def inherit_keys(flow_ids: Iterable[bytes], *, joins_last: bool = True) -> SqlScript[Successors]:
    """Copy each failed flow's unique key and order key to its undo job. Call this before later jobs are unblocked.

    The undo job needs a place in the order key's line:

    - If the flow was first in line, the undo job takes its place. Doing that now could deadlock, so these pairs are
      returned as {flow id: undo job id}. Pass them to `pass_lines` later in the transaction.
    - Otherwise the undo job joins the end of the line. Pass `joins_last=False` to place it yourself.
    """
    successors: Successors = {}
    rows = yield SqlStep("undo_to_release", [{"job_id": flow_id} for flow_id in flow_ids], fetch=True)
    for undo_id, flow_id, task, flow_options, undo_options, is_head in sorted(rows):
        flow = options_of(flow_options)
        flags = (Flag.UNIQUE if flow.unique is not None else 0) | (Flag.ORDERED if flow.order is not None else 0)
        undo = {"job_id": undo_id}
        if not (flags and (yield SqlStep("undo_add_flags", [undo | {"flags": int(flags)}], fetch=True))):
            continue
        keys = {"unique": flow.unique, "order": flow.order, "order_continues": flow.order_continues}
        yield SqlStep("retry_options", [undo | {"options": with_changes(undo_options, keys)}])
        if flow.unique is not None:
            yield SqlStep("undo_take_key", [undo | {"task": task + UNDO_SUFFIX, "key": flow.unique}])
        if is_head:
            successors[flow_id] = undo_id
        # The failed flow is no longer first in line for its order key, so its undo job must wait for its turn.
        elif flow.order is not None:
            yield SqlStep("order_step_back", [undo])
            if joins_last:
                yield from order_keys.join([(undo_id, flow.order)])
    return successors


def blocking_flows(undo_ids: Iterable[bytes]) -> SqlScript[Successors]:
    """Return {undo job id: flow id} for the dead flows that block their lines again, now that their undo has ended.

    A dead flow blocks its line unless it has the option `order_continues`.
    """
    rows = yield SqlStep("undo_dead_flow", [{"job_id": undo_id} for undo_id in undo_ids], fetch=True)
    return {undo_id: flow_id for undo_id, flow_id, options in rows if not options_of(options).order_continues}


def pass_lines(successors: Mapping[bytes, bytes], also_lock: Sequence[bytes] = ()) -> SqlScript[None]:
    """Let one job take over another job's place as first in line. `successors` is {old job id: new job id}.

    If the transaction will change other order keys too, pass the first job of each as `also_lock`. All the keys are
    then locked together, which avoids deadlocks.
    """
    if successors:
        yield from order_keys.lock(sorted({*successors, *also_lock}))
        yield SqlStep("order_pass", [{"job_id": head, "id": successor} for head, successor in successors.items()])
