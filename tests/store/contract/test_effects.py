"""A task's writes to the store's own database (its effects) are committed together with the job's result, or not at
all.
"""

from typing import Any

import pytest

from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.beds import Bed
from tests.store.contract.test_job_updates import sample_updates
from tests.store.helpers import Worker, decide, put_new


@pytest.fixture
def ledger(bed: Bed):
    """Create an application table and yield a function that reads its entries."""
    bed.rows("create table ledger (entry text not null primary key)")
    yield lambda: [entry for (entry,) in bed.rows("select entry from ledger")]
    bed.rows("drop table ledger")


def write(connection: Any, entry: str) -> None:
    connection.execute(f"insert into ledger values ('{entry}')")


def test_the_database_writes_of_a_task_are_committed_together_with_its_result(store: Store, other: Store, ledger: Any):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()

    effects = other.begin_effects(worker.id)
    write(effects.connection, "paid")

    assert effects.settle(decide(claim, Ended.SUCCESS), JobUpdates()) is SettleAnswer.ACCEPTED
    assert ledger() == ["paid"]
    row = store.insights.job(job_id)
    assert row is not None
    assert row.state is State.SUCCEEDED


def test_the_database_writes_of_a_task_are_rolled_back_if_its_worker_has_lost_the_job(
    store: Store, other: Store, ledger: Any
):
    put_new(store)
    zombie = Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")
    heir = Worker(store)
    heir.take()

    effects = other.begin_effects(zombie.id)
    write(effects.connection, "paid twice")

    assert effects.settle(decide(claim, Ended.SUCCESS), JobUpdates()) is SettleAnswer.FENCED
    assert ledger() == []


def test_task_transaction_is_rolled_back_if_the_job_has_already_finished(store: Store, other: Store, ledger: Any):
    put_new(store)
    worker = Worker(store)
    settle = decide(worker.take(), Ended.SUCCESS)
    worker.settle(settle)

    effects = other.begin_effects(worker.id)
    write(effects.connection, "paid twice")

    assert effects.settle(settle, JobUpdates()) is SettleAnswer.REPLAYED
    assert ledger() == []


def test_logs_and_usage_are_committed_together_with_the_database_writes_of_a_task(
    store: Store, other: Store, ledger: Any
):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.turn(updates=sample_updates(job_id, claim.epoch, 1))
    updates = sample_updates(job_id, claim.epoch, 1, 2)

    effects = other.begin_effects(worker.id)
    write(effects.connection, "paid")
    assert effects.settle(decide(claim, Ended.SUCCESS), updates) is SettleAnswer.ACCEPTED
    worker.turn(updates=updates)

    assert ledger() == ["paid"]
    assert store.insights.logs(job_id, (0, 0), 10) == list(updates.logs)
    assert store.insights.usage(job_id) == list(updates.usage)


def test_worker_that_lost_its_job_cannot_commit_logs_or_usage(store: Store, other: Store, ledger: Any):
    job_id = put_new(store)
    zombie = Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")
    Worker(store).take()

    effects = other.begin_effects(zombie.id)
    write(effects.connection, "paid twice")

    assert effects.settle(decide(claim, Ended.SUCCESS), sample_updates(job_id, claim.epoch, 1)) is SettleAnswer.FENCED
    assert store.insights.logs(job_id, (0, 0), 10) == []
    assert store.insights.usage(job_id) == []


def test_task_sql_error_is_not_treated_as_connection_loss(store: Store, other: Store, ledger: Any):
    put_new(store)
    worker = Worker(store)
    worker.take()
    effects = other.begin_effects(worker.id)
    with pytest.raises(Exception, match="nowhere") as caught:
        effects.connection.execute("insert into nowhere values (1)")

    assert not effects.is_connection_loss(caught.value)
    effects.roll_back()


def test_a_job_can_still_finish_after_its_database_writes_are_rolled_back(store: Store, other: Store, ledger: Any):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    effects = other.begin_effects(worker.id)
    write(effects.connection, "paid")

    effects.roll_back()
    effects.roll_back()

    assert ledger() == []
    assert worker.end(claim) is SettleAnswer.ACCEPTED


def test_connection_is_reusable_after_a_job_commits_its_transaction(store: Store, other: Store, ledger: Any):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    effects = other.begin_effects(worker.id)
    effects.settle(decide(claim, Ended.SUCCESS), JobUpdates())

    job_id = put_new(other)

    assert other.insights.job(job_id) is not None
