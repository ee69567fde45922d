"""Undo a flow by running the `undo` task of each step, such as a refund for a charge.

A separate job does this, and is itself a flow. It reads the saved steps and calls the tasks that they name, so it does
not need the original flow's code.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from relet.app.tasks.task import AnyTask, Call
from relet.errors import (
    JobCancelled,
    JobFailed,
    NotFound,
    PayloadError,
    Refused,
    StepFailed,
    UniqueConflict,
)
from relet.formats.envelope import require_decrypted
from relet.formats.ids import id_text
from relet.job.job import Flag, options_of
from relet.job.newer_code import unknown_in_arguments
from relet.job.outcome import Cancel, Ended, Outcome, Reject
from relet.job.state import State
from relet.job.steps import Naming, StepKey, StepKind, StepRow, StepState
from relet.job.stored_texts import UNSERIALISABLE_PREFIX
from relet.runtime.clock import SECOND
from relet.store.port.store import Insights
from relet.work.flows.methods import FlowMethods
from relet.work.flows.prepare import StepWork, name_of, queue_option
from relet.work.flows.recorder import OUTAGES, outage_outcome
from relet.work.flows.steps import run_step, wait_for_newer_code
from relet.work.flows.tries import idempotency_key

T = TypeVar("T")

MAX_POLL_DELAY_US = 60 * SECOND
"""The longest delay between two checks of whether the descendants of a flow have ended."""


async def wait_for_earlier_undo(flow: FlowMethods) -> Outcome | None:
    """Make a new flow wait while an earlier flow with the same unique key is being undone.

    Return the outcome that suspends the new flow, or None if it may start.
    """

    def read() -> bytes | None:
        with flow.step_factory.app._shared_store.use() as store:
            return store.insights.undo_ahead_of(
                flow.run.claim.job_id, flow.run.claim.task, flow.run.options.unique or ""
            )

    if (undo_id := await flow.waiter.blocking(read)) is None:
        return None
    reason = f"waits for job {id_text(undo_id)}, which undoes an earlier flow with its unique key"
    return Outcome(Ended.WAIT, error=reason, delay_us=0, started=False, resumes=True)


class Undo:
    """One run of the job that undoes the steps of a failed or cancelled flow."""

    def __init__(self, flow: FlowMethods) -> None:
        self._flow = flow
        self._app = flow.step_factory.app
        self._failed: list[StepRow] = []
        self._advice = "Retry this job to try these again."
        self._generations: dict[StepKey, int] = {}

    async def run(self) -> None:
        """Undo the flow.

        First cancel its unfinished child jobs and undo its failed child flows. When the cancelled jobs have stopped
        running, undo its steps, newest first. Otherwise such a job could write to what an undo has just removed.

        If a step cannot be undone, the remaining steps are still undone. Reject is then raised at the end, with a list
        of the steps that could not be undone.
        """
        rows = await self._call_store(self._read_and_cancel)
        if rows:
            await self._wait_for_job(lambda insights, flow_id: insights.stopping_descendant(flow_id))
        not_undone: list[str] = []
        for row in reversed(rows):
            try:
                await self._undo(row)
            except (NotFound, PayloadError) as error:
                not_undone.append(f"{row.label} ({error})")
        await self._keep_keys_for_descendants()
        if not_undone := not_undone + [f"{row.key} ({row.name}: {row.error})" for row in self._failed]:
            error = Reject(f"Not undone: {'; '.join(not_undone)}. All other steps were undone. {self._advice}")
            self._flow.failures.append((error, self._failed))
            raise error

    async def _keep_keys_for_descendants(self) -> None:
        """Keep a flow's undo job from ending while any child job of the flow, or a child's undo job, is unfinished.

        This matters only if the flow has a unique key or an order key. The undo job holds that key until it ends. If it
        ended too early, the next job with the same key could run alongside the children.

        The undo job polls the children instead of depending on them. A dependency could cause a deadlock with a later
        job that has the same order key.
        """
        run = self._flow.run
        if run.options.unique is None and run.options.order is None:
            return
        await self._wait_for_job(lambda insights, flow_id: insights.unfinished_descendant(flow_id, run.claim.job_id))

    async def _wait_for_job(self, find_job: Callable[[Insights, bytes], bytes | None]) -> None:
        """Suspend the undo job for a while if `find_job`, given the id of the flow, returns a job to wait for."""

        def read() -> bytes | None:
            own_flow = self._flow.journal.flow
            if own_flow is None or own_flow.undoes is None:
                return None
            with self._app._shared_store.use() as store:
                return find_job(store.insights, own_flow.undoes)

        if (job_id := await self._call_store(read)) is not None:
            delay_us = min(MAX_POLL_DELAY_US, SECOND << min(self._flow.run.claim.epoch - 1, 10))
            with self._flow.waiter:
                await self._flow.waiter.halt(
                    Outcome(Ended.WAIT, error=f"waits for job {id_text(job_id)}", delay_us=delay_us, resumes=True)
                )

    async def _call_store(self, call: Callable[[], T]) -> T:
        with self._flow.waiter:
            try:
                return await self._flow.waiter.blocking(call)
            except OUTAGES as error:
                return await self._flow.waiter.halt(outage_outcome(error))

    def _read_and_cancel(self) -> list[StepRow]:
        own_flow = self._flow.journal.flow
        if own_flow is None or own_flow.undoes is None:
            raise Reject(
                "This task reverses the steps of a flow, but the job does not belong to a flow, so it has nothing to "
                "undo. To undo a dead flow, use: relet dead undo JOB."
            )
        with self._app._shared_store.use() as store:
            rows = [row for row in store.insights.steps(own_flow.undoes) if row.round == own_flow.round]
            self._generations = store.insights.step_generations(own_flow.undoes, own_flow.round)
        # Cancel the child jobs of failed steps too, because an operator may have retried those jobs.
        unsuccessful = [row for row in rows if not row.has_succeeded]
        self._flow.journal.cancel_children(unsuccessful, f"flow {id_text(own_flow.undoes)} was given up")
        self._undo_dead_child_flows(rows)
        is_first_run = not (self._flow.journal.rows or self._flow.run.claim.flags & Flag.RESUMES)
        if is_first_run:
            self._log_final_children(rows)
        return [row for row in rows if row.undo is not None]

    def _log_final_children(self, rows: Sequence[StepRow]) -> None:
        """Warn of each child flow that has steps with `undo=`, but is not undone because it has already succeeded."""
        for row in rows:
            if row.child_id is not None and self._is_final_flow(row) and self._had_undos(row.child_id):
                self._flow.run.warn_of_mistake(
                    "final child flow",
                    f"The child flow {row.label} (job {id_text(row.child_id)}) has succeeded, so its steps are not "
                    "undone. To reverse a child flow together with its parent, pass undo= to flow.run.",
                )

    def _is_final_flow(self, row: StepRow) -> bool:
        task = self._app.tasks.get(row.task or "")
        return row.has_succeeded and row.undo is None and (task is None or bool(task._spec.flow))

    def _had_undos(self, flow_id: bytes) -> bool:
        """Return whether any step of this flow or its child flows declared an undo action with `undo=`."""
        with self._app._shared_store.use() as store:
            rows = store.insights.steps(flow_id)
        return any(row.undo for row in rows) or any(
            self._had_undos(row.child_id) for row in rows if row.child_id is not None and self._is_final_flow(row)
        )

    def _undo_dead_child_flows(self, rows: Sequence[StepRow]) -> None:
        """Start the undo job of each failed child flow that was not undone automatically."""
        for job_id in (row.child_id for row in reversed(rows) if row.child_id and not row.has_succeeded):
            # Ignore `Refused`, because a user may have just started to undo the same child flow.
            with self._app._shared_store.use() as store, suppress(Refused):
                child = store.insights.flow(job_id)
                if child is None or child.state is not State.DEAD or child.released:
                    continue
                if child.undo_id or store.insights.unfinished_children([job_id]):
                    try:
                        store.undo_dead(job_id, self._flow.run.claim.task)
                    except UniqueConflict as conflict:
                        self._flow.run.warn_of_mistake("child flow not undone", str(conflict))

    async def _undo(self, row: StepRow) -> None:
        result = await self._result(row)
        if result is None:
            return
        task = self._task(row.undo)
        step_task = self._app.tasks.get(row.task or "")
        try:
            call = Call(task, *task._codec.result_as_argument(result, step_task and step_task._codec))
        except PayloadError:
            if unknown := unknown_in_arguments(task._codec, task._codec.as_first_argument(result)):
                await wait_for_newer_code(self._flow, f"{unknown} in the result of {row.label}")
            raise
        if queue_option(task):
            (undone,) = await self._flow.run_jobs([(row.label, call)], None) or []
        else:
            name = self._flow.journal.saved_name(name_of(task.fn, None), row.label, task.name)
            undone = await self._step(self._flow.step_factory.work_for_call(call), name, row.label, Naming.FUNCTION)
        if undone.state is StepState.FAILED and undone.error_kind != "Cancel":
            self._failed.append(undone)

    async def _step(self, work: StepWork, name: str, key: str, naming: int) -> StepRow:
        # Ignore the exception, because the step's stored row, which is returned below, records the failure.
        with suppress(StepFailed, JobFailed, JobCancelled, Cancel, PayloadError):
            await run_step(self._flow, work, name, key, naming)
        return self._flow.journal.rows[name, key]

    async def _result(self, row: StepRow) -> str | None:
        """Return the JSON result of a step or child job, to pass to the task that undoes it.

        Return None if there is nothing to undo. If the step may have had side effects but left no result, for example
        because it timed out, it is run again to get one.
        """
        ended = await self._await_child(row) if row.child_id is not None else row
        if ended.has_succeeded:
            return require_decrypted(ended.value or "null", f"The result of step {row.label}")
        may_have_acted = ended.doubt or ended.under_way or ended.error.startswith(UNSERIALISABLE_PREFIX)
        if not may_have_acted or (task := self._task(row.task))._spec.flow:
            return None
        # Undoing the step requires its result, but only a remote (HTTP) worker can rerun the task to produce one.
        # Report that the undo failed. If an operator retries the undo, the remote job is retried too.
        if task._spec.executor == "remote":
            self._failed.append(replace(ended, error=f"its remote job may have had its effect: {ended.error}"))
            return None
        if task._spec.at_most_once or (row.child_id is not None and self._runs_once(task, row.child_id)):
            error = (
                "its job may have had its effect, but has at_most_once or only one attempt, so it was not repeated to "
                "learn its result. Undo it by hand, because a retry would run it again"
            )
            self._failed.append(replace(ended, error=error))
            self._advice = "Undo these by hand, and then resolve this job."
            return None
        # The step may have had its side effect, but it saved no result, and undoing it requires one.
        # Run the step again to get that result.
        # Reuse the step's idempotency key, so that the side effect happens only once.
        key = idempotency_key(row, self._generations) if row.child_id is None else id_text(row.child_id)
        arguments = row.args or "{}"
        try:
            call = Call(task, *task._codec.decode_args(arguments))
        except PayloadError:
            if unknown := unknown_in_arguments(task._codec, arguments):
                await wait_for_newer_code(self._flow, f"{unknown} of {row.label}")
            raise
        work = self._flow.step_factory.work_for_call(call)
        work = replace(work, idempotency_key=key, repeats_job_id=row.child_id or row.job_id)
        repeated = await self._step(work, "repeat", row.label, Naming.GIVEN)
        if repeated.state is StepState.FAILED and repeated.error_kind not in ("Reject", "Cancel"):
            self._failed.append(repeated)
        return repeated.value

    def _runs_once(self, task: AnyTask, job_id: bytes) -> bool:
        with self._app._shared_store.use("read") as store:
            job = store.insights.job(job_id)
        return task._spec.runs_once(job and options_of(job.options).max_attempts)

    async def _await_child(self, row: StepRow) -> StepRow:
        """Wait for the child job that a flow step started, and return a step row with the job's final result.

        The result in `row` may be outdated, because a user may have retried the child job after it failed.
        """
        if row.has_succeeded and ("await", row.label) not in self._flow.journal.rows:
            return row
        with self._flow.waiter:
            await_row, new = await self._flow.get_row(StepKind.RUN, "await", row.label)
            if new:
                await self._flow.save(replace(await_row, task=row.task, child_id=row.child_id))
            (ended,) = await self._flow.wait([await_row])
        return replace(ended, doubt=ended.doubt or row.doubt)

    def _task(self, name: str | None) -> AnyTask:
        task = self._app.tasks.get(name or "")
        if task is None:
            raise NotFound(f"a step of the flow cannot be undone, because this worker has no task named {name}")
        return task
