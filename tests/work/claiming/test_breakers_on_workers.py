"""Test circuit breakers on real workers. A breaker opens at its failure threshold, and blocked jobs use no attempts."""

from pathlib import Path
from typing import Any

import pytest

from relet import BreakerOpen, Job
from relet.job.state import State as JobState
from relet.rules.limits.breaker import BreakerState
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.fixture
def flag(any_sandbox: Sandbox) -> Path:
    """Create a file that makes the simulated service fail for as long as the file exists."""
    made = any_sandbox.folder / "down"
    made.touch()
    return made


def put(task: Any, sandbox: Sandbox, flag: Path | str, count: int) -> list[Job[Any]]:
    return tasks.app.enqueue_many([task.call(sandbox.ledger, str(flag)) for _ in range(count)])


def states(sandbox: Sandbox, jobs: list[Job[Any]]) -> list[JobState]:
    return [sandbox.row(job).state for job in jobs]


@pytest.mark.slow
def test_circuit_breaker_opens_after_repeated_failures_and_the_jobs_it_blocks_use_no_attempts(
    any_sandbox: Sandbox, flag: Path
) -> None:
    jobs = put(tasks.guarded, any_sandbox, flag, 12)
    any_sandbox.worker(slots=1)
    breaker = tasks.app.breakers[tasks.guarded]
    until(lambda: breaker.status().state is BreakerState.OPEN)

    assert tasks.add.options(queue="guarded").enqueue(1, 2).result("45s") == 3, "other tasks of the queue go on"
    status = breaker.status()
    assert (status.trips, status.because, status.last_error) == (1, "3 failures in a row", "OSError: it is down")
    assert states(any_sandbox, jobs).count(JobState.DEAD) == 3
    held = [any_sandbox.row(job) for job in jobs if any_sandbox.row(job).state is JobState.READY]
    assert [(row.attempt, row.epoch) for row in held] == [(0, 0)] * 9
    assert any_sandbox.lines() == ["tried"] * 3
    assert any_sandbox.emitted("breaker.opened")[0]["breaker"] == breaker.name
    assert tasks.app.why(Job(tasks.app, held[0].id, None).id)[0].startswith(f"Breaker {breaker.name} is open")

    flag.unlink()
    breaker.reset(by="ann")
    assert [job.result("45s") for job in jobs if job.id.bytes in {row.id for row in held}] == ["done"] * 9
    assert breaker.status().changed_by == "ann"
    assert until(lambda: any_sandbox.emitted("breaker.closed")) == [{"breaker": breaker.name}]


def test_workers_stop_running_jobs_soon_after_the_circuit_breaker_opens(any_sandbox: Sandbox, flag: Path) -> None:
    jobs = put(tasks.guarded, any_sandbox, flag, 60)
    any_sandbox.worker(slots=6)
    any_sandbox.worker(slots=6)
    until(lambda: tasks.app.breakers[tasks.guarded].status().state is BreakerState.OPEN)
    until(lambda: JobState.RUNNING not in states(any_sandbox, jobs))

    assert 3 <= len(any_sandbox.lines()) <= 3 + 12 + 6
    assert all(any_sandbox.row(job).attempt == 0 for job in jobs if any_sandbox.row(job).state is not JobState.DEAD)


@pytest.mark.slow
def test_half_open_circuit_breaker_closes_when_a_trial_job_succeeds(any_sandbox: Sandbox, flag: Path) -> None:
    jobs = put(tasks.mending, any_sandbox, flag, 30)
    any_sandbox.worker(slots=1)
    breaker = tasks.app.breakers[tasks.mending]
    until(lambda: breaker.status().trips >= 2)
    flag.unlink()
    until(lambda: all(state.ended for state in states(any_sandbox, jobs)))

    status = breaker.status()
    dead = states(any_sandbox, jobs).count(JobState.DEAD)
    assert dead == 3 + status.trips - 1, "each time that it was half-open, one probe failed"
    assert (status.state, status.changed_by) == (BreakerState.CLOSED, "relet")
    assert len(any_sandbox.lines()) == 30


@pytest.mark.slow
def test_circuit_breaker_counts_failures_in_child_processes_except_errors_it_is_set_to_ignore(
    any_sandbox: Sandbox, flag: Path
) -> None:
    any_sandbox.worker(slots=1)
    breaker = tasks.app.breakers[tasks.guarded_apart]
    for job in put(tasks.guarded_apart, any_sandbox, "ignored", 3):
        until(lambda job=job: any_sandbox.row(job).state is JobState.DEAD)  # type: ignore[misc]  # of this pass
    assert breaker.status().failures == 0

    put(tasks.guarded_apart, any_sandbox, flag, 4)
    until(lambda: breaker.status().state is BreakerState.OPEN)
    assert any_sandbox.lines() == ["tried"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.calling, tasks.calling_async, tasks.calling_apart])
def test_job_whose_call_is_blocked_by_an_open_breaker_is_postponed_until_the_breaker_closes(
    any_sandbox: Sandbox, flag: Path, task: Any
) -> None:
    jobs = put(task, any_sandbox, flag, 5)
    any_sandbox.worker(slots=1)
    until(lambda: sorted(states(any_sandbox, jobs)) == [JobState.DEAD] * 2 + [JobState.SCHEDULED] * 3)

    put_off = [any_sandbox.row(job) for job in jobs if any_sandbox.row(job).state is JobState.SCHEDULED]
    assert [row.attempt for row in put_off] == [0] * 3
    assert (
        "breaker service is open: 2 failures in a row: OSError: it is down"
        in tasks.app.why(Job(tasks.app, put_off[0].id, None).id)[0]
    )
    until(lambda: tasks.app.breakers["service"].status().state is BreakerState.OPEN)
    with pytest.raises(BreakerOpen) as turned_away, tasks.app.breaker("service"):
        pass
    assert turned_away.value.until > tasks.app.breakers["service"].status().opened_at  # type: ignore[operator]  # it is open

    flag.unlink()
    tasks.app.breakers["service"].close(by="ann")
    assert [Job(tasks.app, row.id, None).result("45s") for row in put_off] == ["done"] * 3
    assert [any_sandbox.row(Job(tasks.app, row.id, None)).attempt for row in put_off] == [0] * 3
