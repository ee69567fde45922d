"""Helpers that read a flow's job row, steps and undo job from the store."""

from typing import Any
from uuid import UUID

from relet import App, Job
from relet.job.steps import StepRow
from relet.store.port.rows import JobRow


def row(app: App, job: Job[Any]) -> JobRow:
    with app._shared_store.use() as store:
        found = store.insights.job(job.id.bytes)
    assert found is not None
    return found


def steps(app: App, job: Job[Any]) -> dict[str, StepRow]:
    with app._shared_store.use() as store:
        return {step.label: step for step in store.insights.steps(job.id.bytes)}


def undo_job(app: App, job: Job[Any]) -> Job[Any]:
    with app._shared_store.use() as store:
        flow = store.insights.flow(job.id.bytes)
    assert flow is not None
    assert flow.undo_id is not None
    return app.job(UUID(bytes=flow.undo_id))


def undo_dead(app: App, job: Job[Any]) -> None:
    with app._shared_store.use() as store:
        assert store.undo_dead(job.id.bytes, "ann")
