"""Test `app.jobs.release`, which takes a hanging job away from a live worker."""

from typing import Any

import pytest

from relet import State
from relet.errors import NotFound, Refused
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.wait_async, tasks.wait_plainly], ids=lambda task: task.name)
def test_running_job_stops_and_runs_again_when_an_operator_requeues_it(sandbox: Sandbox, task: Any) -> None:
    sandbox.worker(slots=1)
    job = task.enqueue(sandbox.ledger)
    until(lambda: sandbox.lines() == ["started"])
    tasks.app.jobs.release(job.id, by="ann")
    until(lambda: sandbox.lines().count("started") == 2)
    row = sandbox.row(job)
    assert (row.state, row.epoch, row.attempt, row.releases) == (State.RUNNING, 2, 0, 1)
    assert "by ann" in job.attempts[0].error
    until(lambda: "ended" in sandbox.lines())  # The first run was asked to stop.
    job.cancel()
    sandbox.ended(job)


def test_operator_can_take_a_job_from_its_worker_only_while_it_is_running(sandbox: Sandbox) -> None:
    job = tasks.add.enqueue(1, 2)
    with pytest.raises(Refused, match="is ready"):
        tasks.app.jobs.release(job.id)
    with pytest.raises(NotFound):
        tasks.app.jobs.release("0" * 32)
