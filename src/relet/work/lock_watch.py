"""Log a worker's running jobs when its SQLite file has been locked for a whole lease.

SQLite does not tell who holds the lock, and nothing can be written to a job's own log meanwhile.
"""

from __future__ import annotations

import os
from collections import Counter
from functools import partial

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.job.job import Claim
from relet.runtime.clock import FAR_FUTURE, Clock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.work.executors.process_pool import ProcessPool
from relet.work.runs.runner import Runner
from relet.work.runs.slow_runs import stack_text


class LockWatch:
    """Reports each long lock once. Only the heartbeat thread may call it."""

    def __init__(self, runner: Runner, children: ProcessPool, lease_us: int, clock: Clock, emit: Emitter) -> None:
        self._runner = runner
        self._children = children
        self._lease_us = lease_us
        self._clock = clock
        self._emit = emit
        self._report_at: int | None = None
        """When to report the current lock, `FAR_FUTURE` once that is done, or None if the file is not locked."""

    def record_write(self) -> None:
        self._report_at = None

    def record_wait(self) -> None:
        """Note that the heartbeat is still waiting for the write lock."""
        now = self._clock.steady()
        if self._report_at is None:
            self._report_at = now + self._lease_us
        elif now >= self._report_at:
            self._report_at = FAR_FUTURE
            # In this thread, many lines and a slow log handler could cost the lease.
            Thread(target=self._report, name="relet-lock-report", daemon=True).start()

    def _report(self) -> None:
        runs = [run for run in self._runner.runs.copy().values() if run.begun]
        # The log's rate limit may drop the last lines, so begin with the runs that have a transaction.
        runs.sort(key=lambda run: run.effects is None and run.atomic_session is None)
        tasks = ", ".join(f"{count} of {name}" for name, count in Counter(run.claim.task for run in runs).items())
        self._emit("store.locked", after=format_us(self._lease_us), tasks=tasks or "none", pid=os.getpid())
        for run in runs:
            if run.executor is self._children:
                self._children.request_stack(run, partial(self._report_run, run.claim))
            else:
                self._report_run(run.claim, stack_text(run.executor.frames_of(run)))

    def _report_run(self, claim: Claim, stack: str) -> None:
        self._emit("job.runs_during_lock", job=id_text(claim.job_id), task=claim.task, stack=stack)
