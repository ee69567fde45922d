"""Handle an ordinary enqueue inside a flow, which may be repeated by a replay or be merged into the flow itself."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from relet.job.job import NewJob, options_of
from relet.store.connections.current import RUNNING


def after_running_flow(jobs: Sequence[NewJob]) -> Sequence[NewJob]:
    """Return the jobs, with `rerun` set for those that have the calling flow's unique key but other arguments.

    Such a job then runs after the flow. The flow would otherwise count as its duplicate, and the work would be lost.
    An enqueue outside a step adds a warning to the flow's log.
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
