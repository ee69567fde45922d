"""Handle two risks of calling `task.enqueue` inside a flow.

- The job may be enqueued twice, because a flow reruns its code each time it resumes.
- The job may be lost. If a flow with a unique key enqueues itself again, the new job looks like a duplicate of the
  running one.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from relet.job.job import NewJob, options_of
from relet.store.connections.current import RUNNING


def after_running_flow(jobs: Sequence[NewJob]) -> Sequence[NewJob]:
    """Let a running flow enqueue its own task again with the same unique key. Return the jobs to enqueue.

    Normally the new job would be dropped as a duplicate of the running flow. If the job has different arguments, this
    function sets its option `rerun`, so that it runs after the flow has ended.

    This function also logs a warning if a flow enqueues outside `flow.step`, because that enqueue is repeated whenever
    the flow resumes.
    """
    run = RUNNING.get(None)
    if run is not None and run.between_steps is not None and jobs:
        run.between_steps.warn_once(
            f"This flow enqueues {jobs[0].task} outside a step, so it enqueues another job each time it resumes. To "
            "enqueue the job once, write flow.start(task.call(…))."
        )
    if run is None or (flow := run.flow_claim) is None or (key := options_of(flow.options).unique) is None:
        return jobs
    return [
        replace(job, rerun=True)
        if (job.task, job.options.unique) == (flow.task, key) and job.args != flow.args
        else job
        for job in jobs
    ]
