"""Keep the next flow with the same unique key or order key waiting while a failed flow is rolled back.

The rollback is done by a separate job, the flow's undo job. If the next flow started meanwhile, its work could be
undone too. The undo job therefore takes over both keys:
- Order key: the undo job takes the flow's place at the front of the jobs with that key. If the dead flow is meant to
  block those jobs, it gets its place back when the undo job has finished.
- Unique key: the undo job holds the key under its own task name, so that a new enqueue of the flow is not treated as
  its duplicate. When the new flow is first claimed, it looks for the undo job and waits for it. The old flow's end is
  committed by then, so this check has no race, whichever version of Relet enqueued the new flow.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from relet.job.job import Flag, encode_options, options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies import order_keys

Successors = dict[bytes, bytes]
"""Maps a job that is first among the jobs with its order key to the job that takes over that place."""


def inherit_keys(flow_ids: Iterable[bytes]) -> SqlScript[Successors]:
    """Give each failed flow's unique key and order key to the job that will reverse the flow's steps (its undo job).

    These keys keep two flows from working on the same data at once. When the undo job has them, the next flow with the
    same key waits until the steps are reversed.

    Call this before the undo jobs are released to run. The result maps each flow to the undo job that takes its place
    as the first job of its order key. Pass it to `pass_lines` later in the transaction, because order keys must be
    locked after other rows to avoid deadlocks.
    """
    successors: Successors = {}
    rows = yield SqlStep("undo_to_release", [{"job_id": flow_id} for flow_id in flow_ids], fetch=True)
    for undo_id, flow_id, task, flow_options, undo_options, is_head in sorted(rows):
        flow = options_of(flow_options)
        flags = (Flag.UNIQUE if flow.unique is not None else 0) | (Flag.ORDERED if flow.order is not None else 0)
        undo = {"job_id": undo_id}
        if not (flags and (yield SqlStep("undo_add_flags", [undo | {"flags": int(flags)}], fetch=True))):
            continue
        options = replace(
            options_of(undo_options), unique=flow.unique, order=flow.order, order_continues=flow.order_continues
        )
        yield SqlStep("retry_options", [undo | {"options": encode_options(options)}])
        if flow.unique is not None:
            yield SqlStep("undo_take_key", [undo | {"task": task + UNDO_SUFFIX, "key": flow.unique}])
        if is_head:
            successors[flow_id] = undo_id
        # Later jobs with the flow's order key have already gone ahead, so the job that rolls the flow back goes last.
        elif flow.order is not None:
            yield SqlStep("order_step_back", [undo])
            yield from order_keys.join([(undo_id, flow.order)])
    return successors


def blocking_flows(undo_ids: Iterable[bytes]) -> SqlScript[Successors]:
    """Return the dead flows that must still block later jobs with their order key, now that their rollback has ended.

    `undo_ids` are the jobs that did the rollbacks. The result maps each such job to its flow.
    """
    rows = yield SqlStep("undo_dead_flow", [{"job_id": undo_id} for undo_id in undo_ids], fetch=True)
    return {undo_id: flow_id for undo_id, flow_id, options in rows if not options_of(options).order_continues}


def pass_lines(successors: Mapping[bytes, bytes], also_lock: Sequence[bytes] = ()) -> SqlScript[None]:
    """Let other jobs take over the first place among the jobs with an order key.

    `successors` maps each job that is first now to its replacement. To avoid deadlocks, a transaction must lock all
    order keys that it changes at once. `also_lock` lists the first jobs of the other keys that it will change.
    """
    if successors:
        yield from order_keys.lock(sorted({*successors, *also_lock}))
        yield SqlStep("order_pass", [{"job_id": head, "id": successor} for head, successor in successors.items()])
