"""Test a run whose own transaction has ended its job before the worker has heard of that."""

from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from relet import State
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox, _open

pytestmark = pytest.mark.slow

TABLE_WHOSE_COMMIT_WAITS_FOR_A_LOCK = """
create table slow_commit (n integer);
create function wait_for_lock() returns trigger language plpgsql set lock_timeout = 0
    as $$ begin perform pg_advisory_xact_lock(1); return new; end $$;
create constraint trigger wait_for_lock after insert on slow_commit initially deferred
    for each row execute function wait_for_lock();
"""


@pytest.fixture
def pg_sandbox(new_migrated_pg_url: str, tmp_path: Path) -> Iterator[Sandbox]:
    yield from _open(new_migrated_pg_url, tmp_path)


@pytest.mark.parametrize("task", [tasks.commit_slowly, tasks.commit_slowly_apart], ids=["thread", "process"])
def test_worker_does_not_report_a_lost_lease_while_a_job_is_committing(pg_sandbox: Sandbox, task) -> None:
    with psycopg.connect(pg_sandbox.url, autocommit=True) as db:
        db.execute(TABLE_WHOSE_COMMIT_WAITS_FOR_A_LOCK)
        db.execute("select pg_advisory_lock(1)")
        runner = pg_sandbox.worker(lease="10m")._runner
        job = task.enqueue()
        until(lambda: any(run.is_concluding for run in tuple(runner.runs.values())))
        runner.lose(list(runner.runs))  # The heartbeat does this when the store no longer lists the job as running.

    row = pg_sandbox.ended(job, WAIT_SECONDS)
    assert (row.state, row.epoch) == (State.SUCCEEDED, 1)
    assert not pg_sandbox.emitted("lease.lost")
