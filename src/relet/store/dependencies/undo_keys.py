"""Make a flow's undo job the successor to the flow's unique key and order key. This module does no I/O.

Otherwise the next flow with the same key could start while the undo job runs, and have its work undone.

- The undo job becomes the head of the flow's line. If the flow is dead and blocks its line, the undo job gives the line
  back when it has finished.
- The undo job holds the flow's unique key under its own task name. An enqueue of the flow therefore never merges into
  it. The new flow looks for the undo job when it is first claimed, and then waits for it like a next run. At that
  point the old flow's end has been committed, so this check has no race, whichever version of Relet enqueued the job.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from relet.job.job import Flag, encode_options, options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies import order_keys

Successors = dict[bytes, bytes]
"""Maps the first job in a sequence of ordered jobs to the job that takes its place."""


def inherit_keys(flow_ids: Iterable[bytes]) -> SqlScript[Successors]:
    """Pass each ended flow's keys to the job that is about to roll it back, so that the next flow with the same key
    waits.

    Call this before the undo jobs are notified. Pass the result to `pass_lines` once order keys may be locked.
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
        # The jobs ordered after the flow have already proceeded, so the undo job queues behind them.
        elif flow.order is not None:
            yield SqlStep("order_step_back", [undo])
            yield from order_keys.join([(undo_id, flow.order)])
    return successors


def blocking_flows(undo_ids: Iterable[bytes]) -> SqlScript[Successors]:
    """Find the dead flows that must keep blocking the jobs ordered after them, although their rollback has ended.

    Return the flow ids by the id of the undo job.
    """
    rows = yield SqlStep("undo_dead_flow", [{"job_id": undo_id} for undo_id in undo_ids], fetch=True)
    return {undo_id: flow_id for undo_id, flow_id, options in rows if not options_of(options).order_continues}


def pass_lines(successors: Mapping[bytes, bytes], also_lock: Sequence[bytes] = ()) -> SqlScript[None]:
    """Replace the first job in sequences of ordered jobs, as `successors` specifies.

    All sequences that a transaction changes must be locked in one pass. `also_lock` lists the first jobs of the other
    such sequences.
    """
    if successors:
        yield from order_keys.lock(sorted({*successors, *also_lock}))
        yield SqlStep("order_pass", [{"job_id": head, "id": successor} for head, successor in successors.items()])
