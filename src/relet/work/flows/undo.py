"""The job that rolls back a flow, by running the compensating (undo) task of each step.

This job is itself a flow. It needs only the original flow's saved steps and the tasks that they name, not that flow's
code.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from relet.app.task import AnyTask, Call
from relet.errors import JobCancelled, JobFailed, NotFound, PayloadError, Refused, StepFailed, UniqueConflict
from relet.job.envelope import require_decrypted
from relet.job.ids import id_text
from relet.job.job import Flag
from relet.job.outcome import Cancel, Ended, Outcome, Reject
from relet.job.state import State
from relet.job.steps import StepKey, StepKind, StepRow, StepState
from relet.runtime.clock import SECOND
from relet.work.flows.methods import FlowMethods
from relet.work.flows.prepare import StepWork, name_of, queue_option
from relet.work.flows.recorder import OUTAGES, outage_outcome
from relet.work.flows.results import wait_for_newer_code
from relet.work.flows.steps import run_step
from relet.work.flows.tries import idempotency_key
from relet.work.runs.outcomes import UNSERIALISABLE_PREFIX

T = TypeVar("T")

MAX_POLL_DELAY_US = 60 * SECOND
"""The longest delay between two checks of whether the descendants of a flow have ended."""

CANCEL_BATCH_SIZE = 500
"""The number of child jobs that are cancelled in one transaction."""


async def wait_for_earlier_undo(flow: FlowMethods) -> Outcome | None:
    """Make a new flow wait while an earlier flow with the same unique key is being rolled back.

    Return the outcome that suspends the new flow, or None if it may start.
    """
    if flow.journal.flow is not None:
        return None

    def read() -> bytes | None:
        with flow.step_factory.app.shared.use() as store:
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
        self._generations: dict[StepKey, int] = {}

    async def run(self) -> None:
        """Roll back the flow.

        First cancel its unfinished child jobs and roll back its failed child flows. Then undo its steps, newest first.

        If a step cannot be undone, the remaining steps are still undone. Reject is then raised at the end, with a list
        of the steps that could not be undone.
        """
        not_undone: list[str] = []
        for row in reversed(await self._call_store(self._read_and_cancel)):
            try:
                await self._undo(row)
            except (NotFound, PayloadError) as error:
                not_undone.append(f"{row.label} ({error})")
        await self._keep_keys_for_descendants()
        if not_undone := not_undone + [f"{row.key} ({row.name}: {row.error})" for row in self._failed]:
            error = Reject(
                f"Not undone: {'; '.join(not_undone)}. All other steps were undone. Retry this job to try these again."
            )
            self._flow.failures.append((error, self._failed))
            raise error

    async def _keep_keys_for_descendants(self) -> None:
        """Keep this rollback job unfinished until the flow's child jobs, and their own rollbacks, have ended.

        As long as this job is unfinished, the flow's unique key and order key stay reserved. The job polls instead of
        depending on the child jobs. A dependency could deadlock with a later job that has the same order key.
        """
        run = self._flow.run
        if run.options.unique is None and run.options.order is None:
            return
        if (job_id := await self._call_store(self._read_unfinished_descendant)) is not None:
            delay_us = min(MAX_POLL_DELAY_US, SECOND << min(run.claim.epoch - 1, 10))
            with self._flow.waiter:
                await self._flow.waiter.halt(
                    Outcome(Ended.WAIT, error=f"waits for job {id_text(job_id)}", delay_us=delay_us, resumes=True)
                )

    def _read_unfinished_descendant(self) -> bytes | None:
        own_flow = self._flow.journal.flow
        if own_flow is None or own_flow.undoes is None:
            return None
        with self._app.shared.use() as store:
            return store.insights.unfinished_descendant(own_flow.undoes, own_flow.job_id)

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
        with self._app.shared.use() as store:
            rows = [row for row in store.insights.steps(own_flow.undoes) if row.round == own_flow.round]
            self._generations = store.insights.step_generations(own_flow.undoes, own_flow.round)
        self._cancel(
            [row for row in rows if row.state is StepState.OPEN], f"flow {id_text(own_flow.undoes)} was given up"
        )
        self._undo_dead_child_flows(rows)
        is_first_run = not (self._flow.journal.rows or self._flow.run.claim.flags & Flag.RESUMES)
        if is_first_run:
            self._log_final_children(rows)
        return [row for row in rows if row.undo is not None]

    def _log_final_children(self, rows: Sequence[StepRow]) -> None:
        """Log a warning for each child flow whose steps are not undone although they were declared with `undo=`.

        A child flow that has already succeeded is not rolled back with its parent.
        """
        for row in rows:
            if row.child_id is not None and self._is_final_flow(row) and self._had_undos(row.child_id):
                self._flow.run.warn(
                    f"The child flow {row.label} (job {id_text(row.child_id)}) has succeeded, so its steps are not "
                    "undone. To reverse a child flow together with its parent, pass undo= to flow.run."
                )

    def _is_final_flow(self, row: StepRow) -> bool:
        task = self._app.tasks.get(row.task or "")
        return row.has_succeeded and row.undo is None and (task is None or bool(task.spec.flow))

    def _had_undos(self, flow_id: bytes) -> bool:
        """Return whether any step of this flow or its child flows declared a compensating task with `undo=`."""
        with self._app.shared.use() as store:
            rows = store.insights.steps(flow_id)
        return any(row.undo for row in rows) or any(
            self._had_undos(row.child_id) for row in rows if row.child_id is not None and self._is_final_flow(row)
        )

    def _undo_dead_child_flows(self, rows: Sequence[StepRow]) -> None:
        """Start the rollback of each failed child flow that was not rolled back automatically."""
        for job_id in (row.child_id for row in reversed(rows) if row.child_id and not row.has_succeeded):
            # Ignore a refusal, because a user may have just started the same rollback.
            with self._app.shared.use() as store, suppress(Refused):
                child = store.insights.flow(job_id)
                if child is not None and child.state is State.DEAD and child.undo_id and not child.released:
                    try:
                        store.undo_dead(job_id, self._flow.run.claim.task)
                    except UniqueConflict as conflict:
                        self._flow.run.warn(str(conflict))

    def _cancel(self, rows: Sequence[StepRow], reason: str) -> None:
        """Cancel the child jobs of these steps.

        A job that has already started and was declared with `undo=` is left to finish, because a half-finished job
        could not be undone.
        """
        jobs = [row.child_id for row in rows if row.child_id and not (row.undo and self._has_begun(row.child_id))]
        for at in range(0, len(jobs), CANCEL_BATCH_SIZE):
            with self._app.shared.use() as store:
                store.cancel_many(
                    jobs[at : at + CANCEL_BATCH_SIZE],
                    reason,
                    self._flow.run.claim.task,
                    self._app.settings.cancel_grace_us,
                )

    def _has_begun(self, job_id: bytes) -> bool:
        """Return True if this child job has started and should be left to finish before it is undone.

        A child that is itself a flow gives False. It undoes its own steps, so it can be cancelled at any point.
        """
        with self._app.shared.use() as store:
            job = store.insights.job(job_id)
            return job is not None and job.starts > 0 and store.insights.flow(job_id) is None

    async def _undo(self, row: StepRow) -> None:
        result = await self._result(row)
        if result is None:
            return
        task = self._task(row.undo)
        step_task = self._app.tasks.get(row.task or "")
        if step_task is not None and (path := step_task.codec.unknown_result_field(result)):
            await wait_for_newer_code(self._flow, f"the field {path} in the result of {row.label}")
        call = Call(task, *task.codec.result_as_argument(result))
        name = name_of(task.fn, None)
        if queue_option(task):
            (undone,) = await self._flow.run_jobs([(row.label, call)], name)
        else:
            undone = await self._step(self._flow.step_factory.work_for_call(call), name, row.label)
        if undone.state is StepState.FAILED and undone.error_kind != "Cancel":
            self._failed.append(undone)

    async def _step(self, work: StepWork, name: str, key: str) -> StepRow:
        # The step's row records the failure, so the error is not needed.
        with suppress(StepFailed, JobFailed, JobCancelled, Cancel, PayloadError):
            await run_step(self._flow, work, name, key)
        return self._flow.journal.rows[name, key]

    async def _result(self, row: StepRow) -> str | None:
        """Return the JSON result of a step or child job, which its `undo=` task needs as an argument.

        Return None if the step had no side effects. After a timeout, for example, it is unknown whether the step took
        effect. The step is then run again to obtain a result.
        """
        ended = await self._await_child(row) if row.child_id is not None else row
        if ended.has_succeeded:
            return require_decrypted(ended.value or "null", f"The result of step {row.label}")
        may_have_acted = ended.doubt or ended.under_way or ended.error.startswith(UNSERIALISABLE_PREFIX)
        if not may_have_acted or (task := self._task(row.task)).spec.flow:
            return None
        # The step would have to run again, but only a remote (HTTP) worker implements its task. Mark the step as failed
        # instead. Retrying the rollback then also retries the remote job.
        if task.spec.executor == "remote":
            self._failed.append(replace(ended, error=f"its remote job may have had its effect: {ended.error}"))
            return None
        # The step may or may not have had its side effect, so run it again before undoing it.
        # The same idempotency key ensures that the effect happens exactly once.
        key = idempotency_key(row, self._generations) if row.child_id is None else id_text(row.child_id)
        arguments = row.args or "{}"
        if path := task.codec.unknown_argument(arguments):
            await wait_for_newer_code(self._flow, f"the argument {path} of {row.label}")
        call = Call(task, *task.codec.decode_args(arguments))
        work = replace(self._flow.step_factory.work_for_call(call), idempotency_key=key)
        repeated = await self._step(work, "repeat", row.label)
        if repeated.state is StepState.FAILED and repeated.error_kind not in ("Reject", "Cancel"):
            self._failed.append(repeated)
        return repeated.value

    async def _await_child(self, row: StepRow) -> StepRow:
        """Wait for a step's child job to finish, and return a row with the job's final result.

        The flow's own row for that step may be outdated, because a user may have retried the job after it failed.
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
            raise NotFound(f"this worker has no task named {name}")
        return task
