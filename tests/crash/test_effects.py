"""Failures of a task's own statements in `ctx.transaction()`.

A lost server costs the job no attempt, but a mistake of the task does.
"""

import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness


@pytest.fixture
def ledger(pg_harness: Harness) -> Harness:
    """Provide a PostgreSQL harness with application tables."""
    pg_harness.rows("create table effect (job text, epoch integer)")
    pg_harness.rows("create table parent (n integer primary key)")
    pg_harness.rows("create table child (n integer references parent deferrable initially deferred)")
    return pg_harness


@pytest.mark.slow
@pytest.mark.parametrize("how", ["inside", "wrapped", "behind"])
def test_losing_the_connection_during_a_tasks_transaction_does_not_count_as_a_failed_attempt(
    ledger: Harness, how: str
) -> None:
    ledger.worker()
    job = tasks.pay_badly.enqueue(ledger.marks_path, how)
    row = ledger.ended(job)
    assert (row.state, row.epoch, row.attempt, row.crashes) == (State.SUCCEEDED, 2, 0, 0)
    assert ledger.history(job) == ["snooze", "success"]
    assert ledger.rows("select epoch from effect") == [(2,)]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["refused", "idle", "swallowed", "deferred"])
def test_attempt_fails_when_the_database_rejects_a_statement_in_the_tasks_transaction(
    ledger: Harness, how: str
) -> None:
    ledger.worker()
    job = tasks.pay_badly.enqueue(ledger.marks_path, how)
    row = ledger.ended(job)
    assert (row.state, row.epoch, row.attempt) == (State.DEAD, 1, 1)
    assert ledger.rows("select epoch from effect") == []


def test_logs_and_usage_are_saved_when_a_task_commits_its_transaction_in_a_child_process(harness: Harness) -> None:
    harness.rows("create table effect (job text, epoch integer)")
    harness.worker()
    job = tasks.pay_apart.enqueue(harness.marks_path)
    assert harness.ended(job).state is State.SUCCEEDED
    lines = harness.store.insights.logs(job.id.bytes, (0, 0), 10)
    assert [line.message for line in lines] == ["paid"]
    assert len(harness.store.insights.usage(job.id.bytes)) == 1
