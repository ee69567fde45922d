"""Guard against two risks of calling `task.enqueue` inside a durable flow.

The enqueue may be repeated each time the flow resumes. A job with the flow's own unique key may also be dropped as a
duplicate of the flow.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from relet.job.job import NewJob, options_of
from relet.store.connections.current import RUNNING


def after_running_flow(jobs: Sequence[NewJob]) -> Sequence[NewJob]:
    """Keep the jobs that a flow enqueues from being dropped as duplicates of the flow itself.

    Returns the jobs. A job with the flow's unique key but different arguments gets the option `rerun`, so that it runs
    after the flow. An enqueue outside a step also adds a warning to the flow's log.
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
