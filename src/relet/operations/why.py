"""Why a job does not run, or how it ended."""

from __future__ import annotations

from uuid import UUID

from msgspec.structs import replace

from relet.errors import NotFound
from relet.job.why.jobs import explain
from relet.operations.choice import OneJob, job_of
from relet.operations.operation import Call, query
from relet.records.jobs import WhyJob


@query("jobs.why", "/jobs/{id}/why")
def why(call: Call, given: OneJob) -> WhyJob:
    """Say why a job does not run, or how it ended."""
    row = job_of(call.store, given.id)
    standing = call.store.insights.why(row.id)
    if standing is None:
        raise NotFound(f"Job {given.id} was removed a moment ago.")
    task = None if call.visitor.via == "cli" else call.app.tasks.get(row.task)  # a command loads no code for that
    if task is not None and standing.max_attempts is None:
        standing = replace(standing, max_attempts=task.spec.retry.max)
    standing = replace(standing, remote=task is not None and task.spec.executor == "remote")
    return WhyJob(UUID(bytes=row.id), row.state, explain(standing))
