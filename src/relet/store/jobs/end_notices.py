"""Act on the notices that jobs leave when they die or are cancelled.

A job with `Flag.REPORTS_END` gets a row in `end_notice` in the transaction of its bad end, in any process and under 0.10.0
too. That process may lack the task's code. So a worker later deletes the notice, and in the same transaction enqueues the
job's handler, and cancels the tree of a cancelled flow. The notices of an adapter's jobs are left to `adapters.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from relet.job.job import NewJob, options_of
from relet.job.newer_code import MAX_WAIT_US
from relet.job.state import State
from relet.runtime.clock import FAR_FUTURE
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx, now_in, run_script
from relet.store.dependencies.consequences import record_outcomes
from relet.store.dependencies.flow_trees import request_cancel_below, unfinished_below, walk
from relet.store.dependencies.next_runs import edge_params
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.inbox import closed_among
from relet.store.jobs.reorder import job_params
from relet.store.port.handlers import EndedJob, HandlerBuilder, NoticeBatch
from relet.store.port.isolation import Selection
from relet.store.port.page import FIRST_ID


class _Notice(NamedTuple):
    job_id: bytes
    is_cancelled: bool
    to_handle: EndedJob | None
    """None if the job has no handler for its end, or has been retried since."""


class EndNoticeMethods(StoreMethods):
    """Store methods that start the handlers of jobs, or keep them from starting."""

    def consume_end_notices(self, builder: HandlerBuilder, limit: int, after: bytes | None = None) -> NoticeBatch:
        """Act on a page of up to `limit` notices, and delete them. Pass the previous page's `position` as `after`.

        A notice stays if `builder` leaves it to another worker, or if its handler's queue is closed. That of a cancelled flow
        stays until its tree has stopped, so that the handler cleans up after the last job.
        """
        with self._db.read() as tx:
            page = [job_id for (job_id,) in tx.all("end_notice_page", past=after or FIRST_ID, limit=limit)]
            chosen = [notice.job_id for notice in _read_notices(tx, builder, page)] if page else []
        counts = self._write_batch("end notices", partial(_consume, builder, chosen), limit) if chosen else []
        return NoticeBatch(sum(counts), page[-1] if len(page) == limit else None)

    @retry_transient
    def mute_handlers(self, job_ids: Sequence[bytes]) -> None:
        """Start no handler for these jobs, or for the jobs in their trees. This covers an end that is yet to come."""
        with self._db.write() as tx:
            below = {child_id for _, child_id, *_ in run_script(tx, walk(job_ids, "tree_to_cancel"))}
            tx.many(
                "end_notice_mute", [{"job_id": each, "never_at": FAR_FUTURE} for each in sorted({*job_ids, *below})]
            )


def _read_notices(tx: Tx, builder: HandlerBuilder, job_ids: Sequence[bytes]) -> list[_Notice]:
    """Return the notices of these jobs that this worker can act on."""
    now = now_in(tx)
    notices: list[_Notice] = []
    for job_id, task, queue, priority, args, text, is_muted, state, ended_at in sorted(
        tx.each("end_notice_job", job_params(job_ids))
    ):
        options = options_of(text)
        ended = None
        if state in options.handlers and not is_muted:
            ended = EndedJob(job_id, task, queue, priority, args, options, State(state), now - ended_at)
        if not options.is_adapted and (ended is None or builder.can_build(ended)):
            notices.append(_Notice(job_id, state == State.CANCELLED, ended))
    return notices


def _consume(builder: HandlerBuilder, job_ids: Sequence[bytes], tx: Tx, selection: Selection) -> int:
    # The jobs are read again under the lock, because a retry or another end of the job may have come in between.
    locked = tx.each("end_notice_lock", job_params(selection.take(job_ids, "job")))
    notices = _read_notices(tx, builder, [job_id for (job_id,) in locked])
    run_script(tx, request_cancel_below(notice.job_id for notice in notices if notice.is_cancelled))
    ended = {notice.job_id: notice.to_handle for notice in notices if notice.to_handle is not None}
    handlers = {job_id: builder.build(job) for job_id, job in ended.items()}
    closed = closed_among(tx, {handler.queue for handler in handlers.values()})
    waiting = {job_id for job_id, handler in handlers.items() if handler.queue in closed}
    waiting.update(job_id for job_id, job in ended.items() if _is_stopping(tx, job))
    if len(waiting) < len(handlers):
        _enqueue_handlers(tx, ended, {job_id: handlers[job_id] for job_id in handlers if job_id not in waiting})
    done = [notice.job_id for notice in notices if notice.job_id not in waiting]
    tx.many("end_notice_erase", job_params(done))
    return len(done)


def _is_stopping(tx: Tx, job: EndedJob) -> bool:
    """Return whether a job below this cancelled flow is unfinished. The wait is limited, because it could be in a cycle."""
    return (
        job.state is State.CANCELLED and job.age_us < MAX_WAIT_US and bool(run_script(tx, unfinished_below([job.id])))
    )


def _enqueue_handlers(tx: Tx, ended: Mapping[bytes, EndedJob], handlers: Mapping[bytes, NewJob]) -> None:
    """Enqueue the handlers. Both arguments are keyed by the id of the ended job."""
    enqueue_in(tx, list(handlers.values()))
    links = [
        {"job_id": handler.id, "parent_id": job_id, "task": ended[job_id].task, "key": ended[job_id].options.unique}
        for job_id, handler in handlers.items()
    ]
    tx.many("handler_add", links)
    # The ended job is the handler's parent, for `ctx.parents` and for retention. The edge is closed from the start, or a
    # retry of that job could make the handler wait for the retry's end.
    tx.many("enqueue_edge", [edge_params(handler.id, job_id, 0) for job_id, handler in handlers.items()])
    run_script(tx, record_outcomes((each.id, job_id, ended[job_id].state.value) for job_id, each in handlers.items()))
