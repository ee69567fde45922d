"""Race a cancel that keeps a flow's steps against that flow's enqueue of a child job, on PostgreSQL."""

import pytest

from relet.clock import SECOND
from relet.job.steps import StepKind, StepRow
from relet.store.port.flows import StepRecord
from relet.store.port.store import Store
from tests.store.beds import PostgresBed
from tests.store.helpers import IDS, Worker, new, put_new
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_late_retries import engine, race  # noqa: F401  a fixture

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("interrupted", ["cancel", "enqueue"])
def test_child_job_is_cancelled_in_every_order(bed: PostgresBed, store: Store, interrupted: str):
    worker = Worker(store)
    children = []

    def record(claim, key: str, child_id: bytes | None = None, **fields) -> StepRecord:
        row = StepRow(claim.job_id, 1, "ship", key, 1, StepKind.RUN, child_id=child_id)
        return StepRecord(claim.epoch, row, **fields)

    def scene() -> tuple[Act, Act]:
        flow_id = put_new(store)
        claim = worker.take()
        store.record_steps(worker.id, [record(claim, "first", first=True, undo_id=IDS.job())])
        children.append(child := new(queue="children"))

        def cancel(on: Store) -> object:
            return on.cancel_keeping_steps([flow_id], "shipped by hand", "ann", SECOND)

        def enqueue(on: Store) -> object:
            return on.record_steps(worker.id, [record(claim, "second", child.id)], [child])

        return (cancel, enqueue) if interrupted == "cancel" else (enqueue, cancel)

    for place, _, _ in race(bed, scene):
        store.honour_cancels(10)
        assert store.insights.job(children[-1].id).state == "cancelled", place
    assert len(children) > 5
