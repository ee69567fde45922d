"""Undo restores a deleted job completely and returns a retried job to the dead letters.

It sends no second webhook event.
"""

import msgspec
import pytest

from relet.job.job import After, Options
from relet.job.steps import CHECKPOINT_NAME, StepKind, StepRow
from relet.store.db.backup_rows import COLUMNS
from relet.store.port.admin import BulkItem, DeadLetterFacts
from relet.store.port.flows import StepRecord, WriteMode
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage, LogLine
from tests.store.beds import Bed
from tests.store.conftest import CLUSTERS, ENGINES
from tests.store.contract.test_encryption import ARGS, NEW, NEW_ID, OLD, keyed, scanned
from tests.store.contract.test_webhooks import listen, outbox
from tests.store.helpers import IDS, LEASE_US, Worker, new, put, put_new


@pytest.fixture(params=[*ENGINES, *(pytest.param(name, marks=pytest.mark.slow) for name in CLUSTERS)])
def engine(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    return name


def rows(bed: Bed) -> list[object]:
    return [sorted(found, key=str) for found in bed.all_rows([f"select * from relet.{table}" for table in COLUMNS])]


def finished_parent_and_child(store: Store) -> list[bytes]:
    """Create a succeeded parent and a dead child that has a log line, usage and a checkpoint. Return both ids."""
    parent = put_new(store, args=ARGS, needs=("gpu=a",))
    child, worker = put_new(store, args=ARGS, after=(After(parent),)), Worker(store, offers=("gpu=a",))
    worker.end(worker.take(), result="7")
    claim = worker.take()
    updates = JobUpdates(
        [], [LogLine(child, 1, 1, 5, "info", "é", "{}")], [JobUsage(child, 1, 1, "cost", "2", "USD", "{}")]
    )
    worker.turn(updates=updates)
    checkpoint = StepRow(child, 0, CHECKPOINT_NAME, "key", 0, StepKind.NOW, value="500")
    store.record_steps(worker.id, [StepRecord(claim.epoch, checkpoint, WriteMode.VALUE)])
    worker.bury(claim)
    store.resolve_dead(child, True, "ann", "known")
    return [parent, child]


def test_restoring_deleted_job_restores_every_row_and_column(bed: Bed, store: Store):
    parent, child = finished_parent_and_child(store)
    listen(store)
    before, backups = rows(bed), store.back_up([parent, child])
    assert all(before)
    assert store.delete_dead(child)
    assert store.delete_job(parent)
    assert [store.restore(backups), store.restore(backups)] == [sorted([parent, child]), []]
    assert (rows(bed), outbox(bed)) == (before, [])


def test_deleted_job_can_be_restored_after_the_encryption_key_is_rotated(bed: Bed):
    old, only, action = keyed(bed, OLD), keyed(bed, NEW), IDS.session()
    _, child = finished_parent_and_child(old)
    before = old.insights.dead_letter(child)
    old.begin_bulk(action, "{}", "ann")
    row = old.lease_bulk(action, action, LEASE_US)
    assert row is not None
    with old.fence_bulk(row, action) as record:
        assert record is not None
        record.append(BulkItem(child, "done", msgspec.json.encode({"rows": old.back_up([child])[child]}).decode()))
        old.delete_dead(child)
    assert "4242 " not in str(bed.rows("select was from relet.bulk_item"))
    scanned(keyed(bed, NEW, OLD), rotate=True)
    (item,) = only.insights.bulk_items(action, "done", 1)
    only.restore({child: msgspec.json.decode(item.was)["rows"]})
    assert (only.insights.dead_letter(child), list(scanned(only))) == (before, [NEW_ID])
    only.retry_dead(child, None, "ann")
    assert Worker(only).take().args == ARGS


def test_undoing_a_retry_returns_jobs_to_the_dead_letters_only_if_they_have_not_started(bed: Bed, store: Store):
    worker, ordered = Worker(store), Options(order="o", order_continues=True)
    jobs = put(store, new(), new(), new(unique="u"), new(options=ordered), new(options=ordered))
    for _ in jobs:
        worker.bury(worker.take())
    listen(store)
    before = [store.insights.dead_letter(job_id) for job_id in jobs]
    store.retry_many_dead(jobs, "ann")
    store.resolve_dependencies(10)
    assert worker.take().job_id == jobs[0]
    store.snooze(jobs[1], store.now() + LEASE_US)
    letters = [
        (one.job_id, DeadLetterFacts(*(getattr(one, name) for name in DeadLetterFacts._fields)))
        for one in before
        if one
    ]
    assert sorted(store.undo_retries(letters)) == jobs[1:]
    assert [store.insights.dead_letter(job_id) for job_id in jobs] == [None, *before[1:]]
    assert outbox(bed) == []
    assert put_new(store, options=ordered) == worker.take().job_id
