"""Handle two risks of calling `task.enqueue` inside a durable flow.

First, a flow's code runs again each time it resumes, so the enqueue may be repeated. Second, a flow may enqueue a new
job of its own task with the same unique key. That job would be dropped as a duplicate of the running flow.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from relet.job.job import NewJob, options_of
from relet.store.connections.current import RUNNING


def after_running_flow(jobs: Sequence[NewJob]) -> Sequence[NewJob]:
    """Return the jobs to enqueue, adjusted if the caller is a running flow (a durable workflow).

    A new job with the flow's own task and unique key would be dropped as a duplicate. If its arguments differ from the
    flow's, it gets the option `rerun`, which makes it run after the flow has ended.

    An enqueue outside `flow.step` is repeated whenever the flow resumes, so it also adds a warning to the flow's log.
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
