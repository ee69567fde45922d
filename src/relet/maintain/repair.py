"""Check the waiting jobs, batches and slots for faults that should never occur, and repair them."""

from __future__ import annotations

from functools import partial

from relet.maintain.protocol import BATCH, NotifyWork
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.store.port.page import FIRST_ID
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store
from relet.store.port.values import VerifyResult


class RepairWaiting:
    """Find and repair stuck jobs, batches and concurrency limits, one page at a time.

    A waiting job is stuck if nothing blocks it any more: neither an unfinished job nor a full limit. A concurrency
    limit is stuck if it still counts a job that no longer exists. A repair should never be needed, so each one is
    reported as an error.

    The same pass ends deadlocks between flows and their child jobs, which concurrent enqueues can cause.
    """

    name = "repair waiting jobs"
    every_us = 60 * SECOND
    runs_when = PendingWork.WAITING

    def __init__(self, notify_work: NotifyWork, emit: Emitter) -> None:
        self._notify_work = notify_work
        self._emit = emit
        self._job = self._batch = self._slot = FIRST_ID

    def run(self, store: Store) -> int | None:
        run_one = store.isolation.run_one
        nothing = VerifyResult((), None)
        jobs = run_one("check of waiting jobs", partial(store.verify_waiting, self._job, BATCH)) or nothing
        batch = run_one("check of batches", partial(store.verify_batch, self._batch)) or nothing
        slots = run_one("check of slots", partial(store.verify_slots, self._slot, BATCH)) or nothing
        children = (
            run_one("check for deadlocks", partial(store.cancel_deadlocked_children, self._job, BATCH)) or nothing
        )
        self._job, self._batch, self._slot = (page.last or FIRST_ID for page in (jobs, batch, slots))
        for job_id in (*jobs.repaired, *slots.repaired):
            self._emit("job.mended", job=job_id.hex())
        for batch_id in batch.repaired:
            self._emit("batch.mended", batch=batch_id.hex())
        for job_id in children.repaired:
            self._emit("job.deadlocked", job=job_id.hex())
        if jobs.repaired or batch.repaired or slots.repaired or children.repaired:
            self._notify_work(again=False)
        return None if jobs.last is None and slots.last is None else SECOND
