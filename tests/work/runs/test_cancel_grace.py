"""Test how long a job may take to stop after a cancellation or a drain.

A cancellation uses its own grace period or the `cancel_grace` setting. Repeated drains use the shortest grace period.
"""

import pytest

from tests.store.helpers import Worker
from tests.support.commands import run_command
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox


def graces(sandbox: Sandbox, *ways: str) -> list[int]:
    """Cancel one job in each of the given ways, and return the grace periods that the worker receives."""
    worker = Worker(sandbox.store, tasks=[tasks.who.name])
    received = list[int]()
    for way in ways:
        job = tasks.who.enqueue()
        worker.take()
        match way:
            case "by its handle":
                assert job.cancel()
            case "by its handle, at once":
                assert job.cancel(grace=0)
            case "with others":
                assert tasks.app.jobs.cancel(task=job.info().task) > 0
            case "with others, in a minute":
                assert tasks.app.jobs.cancel(grace="1m", task=job.info().task) > 0
            case "by a bulk action":
                assert tasks.app.bulk.start("cancel", task=job.info().task).done == 1
            case "by command":
                assert run_command("jobs", "cancel", str(job.id), "--url", sandbox.url) == 0
            case _:
                assert run_command("jobs", "cancel", str(job.id), "--url", sandbox.url, "--grace", "7s") == 0
        received += [
            one.grace_us for one in sandbox.store.poll_session(worker.id).controls if one.job_id == job.id.bytes
        ]
        worker.end(next(iter(sandbox.store.claims(worker.id, [job.id.bytes]))))
    return received


def test_cancelling_a_job_from_python_uses_the_configured_grace_period_by_default(
    any_sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.operations.bulk_actions.FOREGROUND_TIME_US", 10**9)
    ways = ("by its handle", "by its handle, at once", "with others", "with others, in a minute", "by a bulk action")
    assert graces(any_sandbox, *ways) == [300_000, 0, 300_000, 60_000_000, 300_000]


def test_cancelling_a_job_from_the_cli_uses_the_configured_grace_period_by_default(
    any_sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RELET_CANCEL_GRACE", "3s")
    assert graces(any_sandbox, "by command", "by command, in 7 s") == [3_000_000, 7_000_000]


@pytest.mark.slow
@pytest.mark.parametrize("given", [("300ms", "1h"), ("1h", "300ms")])
def test_draining_a_worker_twice_uses_the_shorter_grace_period(sandbox: Sandbox, given: tuple[str, str]) -> None:
    worker = sandbox.worker(lease="10m", grace="1h")
    job = tasks.wait_async.enqueue(sandbox.ledger)
    until(sandbox.lines)
    for grace in given:
        worker.drain(grace)
    assert worker.wait(WAIT_SECONDS)
    assert sandbox.row(job).releases == 1
