"""Handle two risks of calling `task.enqueue` inside a job.

- The job may be lost. If a task with a unique key enqueues its own next page, the new job looks like a duplicate of
  the running one.
- In a flow, the job may be enqueued twice, because a flow reruns its code each time it resumes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from relet.app.tasks.task import AnyTask
from relet.codec import stored_arguments
from relet.job.job import NewJob, options_of
from relet.store.connections.current import RUNNING


def after_running_job(jobs: Sequence[NewJob], tasks: Mapping[str, AnyTask]) -> Sequence[NewJob]:
    """Let a running job enqueue its own task again with the same unique key. Return the jobs to enqueue.

    Normally the new job would be dropped as a duplicate of the running one. If it has different arguments, this
    function sets its option `rerun`, so that it runs after the running job has ended.

    This function also logs a warning if a flow enqueues outside `flow.step`, because that enqueue is repeated whenever
    the flow resumes.
    """
    run = RUNNING.get(None)
    if run is not None and run.between_steps is not None and jobs:
        run.between_steps.warn_once(
            f"This flow enqueues {jobs[0].task} outside a step, so it enqueues another job each time it resumes. To "
            "enqueue the job once, write flow.start(task.call(…))."
        )
    if run is None or all(job.options.unique is None for job in jobs):
        return jobs
    running_args = {
        (claim.task, key): claim.args
        for claim in run.running_claims
        if (key := options_of(claim.options).unique) is not None
    }
    return [
        replace(job, rerun=True)
        if job.options.unique is not None
        and (args := running_args.get((job.task, job.options.unique))) is not None
        and _differ(tasks.get(job.task), job.args, args)
        else job
        for job in jobs
    ]


def _differ(task: AnyTask | None, args: str, other_args: str) -> bool:
    """Compare encoded arguments, regardless of their order and of whether a plain default is spelled out."""
    parameters = () if task is None else task._codec.signature.parameters.values()
    defaults = {parameter.name: parameter.default for parameter in parameters}
    return defaults | stored_arguments(args) != defaults | stored_arguments(other_args)
