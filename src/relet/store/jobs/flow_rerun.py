"""Give a unique flow a rerun for the events that its `flow.each` loops leave unread.

A sender enqueues the flow with `rerun=True` for each message. If the flow has not started, these enqueues are merged,
and only counted. They get their runs after all if the flow leaves its loop early. Each rerun takes over the rest of the
count, so a flow never runs more often than it was enqueued.
"""

from __future__ import annotations

from collections.abc import Mapping

from relet.job.job import NewJob, options_of
from relet.job.steps import StepRow
from relet.store.db.db_connection import Tx
from relet.store.db.options import with_changes
from relet.store.flows.waits import wait_params
from relet.store.jobs.enqueue import enqueue_in
from relet.store.port.values import Enqueued


def rerun_if_unread(tx: Tx, row: StepRow, last_keys: Mapping[str, str], rerun: NewJob) -> list[Enqueued]:
    """Enqueue `rerun` if an event follows one of the waits in `last_keys`. A waiting rerun takes its place."""
    waits = [wait_params((row.job_id, row.round, name, key)) for name, key in last_keys.items()]
    if not tx.each("mailbox_has_unread", waits):
        return []
    count = rerun.options.merged_reruns + 1
    # A flow that is replayed after a crash must not pass its count on twice.
    _add_to_count(tx, row.job_id, -count)
    for (waiting_id,) in tx.all("reruns_waiting", job_id=row.job_id):
        if tx.each("lock_waiting", [{"job_id": waiting_id}]):
            _add_to_count(tx, waiting_id, count)
            return []
    return enqueue_in(tx, [rerun], ())


def _add_to_count(tx: Tx, job_id: bytes, count: int) -> None:
    ((_, stored),) = tx.each("job_options", [{"job_id": job_id}])
    options = with_changes(stored, {"merged_reruns": max(0, options_of(stored).merged_reruns + count)})
    tx.many("retry_options", [{"job_id": job_id, "options": options}])
