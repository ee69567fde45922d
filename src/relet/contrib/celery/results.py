"""Keep a task's job in step with its result, whichever backend stores that result.

Celery has no signal for `update_state`, `forget` or `get`, so the backend's methods are wrapped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from math import isfinite
from threading import local
from typing import Any

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import forgotten_key
from relet.contrib.celery.run import CURRENT_RUN
from relet.errors import StoreError
from relet.formats.textsafe import storable_text
from relet.introspection.celery import exceptions, states, wrap_backend
from relet.job.job import Claim, options_of
from relet.job.state import State
from relet.logs import get_logger
from relet.runtime.clock import SECOND
from relet.store.connections.current import RUNNING
from relet.store.jobs.adapters import erase_result, schedule_end_notice, set_progress

MAX_UNCOMMITTED = 1000
STATE_CHARS = 100


class ResultWatcher(local):
    """Follows what the application does with results. Each thread sees its own attributes."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._uncommitted: dict[str, bytes] = {}
        """The latest jobs that this thread has sent in a transaction, by the Celery ids that wait for them."""
        self._last_progress: object = None

    def watch(self, backend: Any) -> None:
        """Wrap the methods of a result backend, unless that has been done."""
        wrap_backend(backend, store=self._store_result, wait=self._wait, forget=self._forget)

    def note_uncommitted(self, job_id: bytes, task_ids: Iterable[str]) -> None:
        """Remember that these ids get no result before the transaction with this job has committed."""
        self._uncommitted.update(dict.fromkeys(task_ids, job_id))
        while len(self._uncommitted) > MAX_UNCOMMITTED:
            del self._uncommitted[next(iter(self._uncommitted))]

    def _wait(self, wait: Callable[..., Any], result: Any, *args: Any, **options: Any) -> Any:
        if self._uncommitted and self._bridge.commits_at_once():
            self._uncommitted.clear()
        for each in getattr(result, "results", [result]) if self._uncommitted else ():
            if self._is_uncommitted(each.id) and not each.ready():
                raise exceptions.TimeoutError(
                    f"Task {each.id} cannot run before this transaction commits, so its result would never come. Wait "
                    "after the commit, or on PostgreSQL give the task the option relet_join_transaction=False."
                )
        return wait(result, *args, **options)

    def _is_uncommitted(self, task_id: str) -> bool:
        job_id = self._uncommitted.get(task_id)
        return job_id is not None and self._bridge.read(lambda store: store.insights.job(job_id)) is None

    def _store_result(
        self, store: Callable[..., Any], task_id: str, result: Any, state: Any, *args: Any, **options: Any
    ) -> Any:
        stored = store(task_id, result, state, *args, **options)
        if _is_progress(state, result) and (call := CURRENT_RUN.get(None)) and (claim := call.claim_of(task_id)):
            self._report_progress(claim, _percent(result), storable_text(str(state or ""), STATE_CHARS))
        return stored

    def _report_progress(self, claim: Claim, percent: float, state: str) -> None:
        """Show the state's name as the job's progress. Its details are left out, because they may hold secrets."""
        if (run := RUNNING.get(None)) is not None:
            run.context.progress(percent, state)
            return
        # In the pool of Celery's own worker, each report is a write, so one a second is enough.
        bridge = self._bridge
        progress = (claim.job_id, state, bridge.app.clock.steady() // SECOND)
        if progress != self._last_progress:
            self._last_progress = progress
            with suppress(StoreError):
                bridge.write(partial(set_progress, claim, percent, state))

    def _forget(self, forget: Callable[[str], object], task_id: str) -> None:
        forget(task_id)
        try:
            self._erase_copies(str(task_id))
        except StoreError as error:
            get_logger("relet.celery").warning("the job of task %s still shows its result: %s", task_id, error)

    def _erase_copies(self, task_id: str) -> None:
        bridge = self._bridge
        for job in bridge.jobs_of(task_id):
            if not options_of(job.options).is_adapted:  # The job of a native task has the only copy.
                continue
            if job.state is State.SUCCEEDED:
                bridge.write(partial(erase_result, job.id))
            elif job.state is State.RUNNING:  # `get()` returns before the job ends, so leave this to `endings.py`.
                bridge.put(forgotten_key(job.id), "")
                bridge.write(partial(schedule_end_notice, job.id, 0))


def _is_progress(state: object, meta: object) -> bool:
    """Return whether the task has stored this state, and not Celery, whose STARTED names the task's process."""
    if state in (states.STARTED, states.PENDING):
        return isinstance(meta, Mapping) and "pid" not in meta
    return state not in states.ALL_STATES


def _percent(meta: Any) -> float:
    """Return the percentage in the forms that Celery's manual and celery-progress use, or else 0."""
    with suppress(TypeError, ValueError, LookupError, ArithmeticError):
        percent = float(meta["percent"] if "percent" in meta else 100 * meta["current"] / meta["total"])
        return min(100, max(0, percent)) if isfinite(percent) else 0
    return 0
