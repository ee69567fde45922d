"""Worker processes that are frozen, have a wrong clock, or run misbehaving jobs."""

import os
import signal
import time
from pathlib import Path

import psutil
import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness, Process
from tests.support.freezing import freeze_process
from tests.support.programs import missing_program
from tests.support.waiting import WAIT_SECONDS, until
from tests.work.timing import SHORT_LEASE, SHORT_LEASE_S, expire_timeouts


def freeze_all(harness: Harness, processes: list[Process]) -> None:
    """Freeze the processes with SIGSTOP."""
    for process in processes:
        freeze_process(process.pid, harness.url)


# ── time ──────────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_all_workers_recover_after_being_frozen_for_longer_than_their_lease(harness: Harness) -> None:
    """This simulates a suspended host. No worker is declared dead twice, and each job is settled once."""
    group = [harness.process(slots="6", **SHORT_LEASE).ready() for _ in range(3)]
    made = [tasks.fetch.enqueue(harness.marks_path, 1) for _ in range(12)]
    until(lambda: len(harness.marks("began")) >= 12)
    freeze_all(harness, group)
    until(lambda: not any(row.live for row in harness.store.insights.sessions()))
    Path(f"{harness.marks_path}.go").touch()
    for process in group:
        process.signal(signal.SIGCONT)
    rows = [harness.ended(job) for job in made]
    assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 0, 0)}
    assert all(row.epoch <= 3 for row in rows)
    assert all(process.is_alive for process in group)
    until(lambda: len([row for row in harness.store.insights.sessions() if row.live]) == 3)
    assert all(harness.history(job).count("success") == 1 for job in made)
    lost = sum(len(process.events_named("session.lost")) for process in group)
    assert lost <= 6, "each had one session to lose, and perhaps one more on this host"
    assert tasks.add.enqueue(1, 2).result("45s") == 3


def _env_with_clock_offset(offset: str) -> dict[str, str]:
    """Return an environment that shifts a process's wall clock by `offset`.

    The library is preloaded directly, because the `faketime` program would remain as an intermediate process.
    """
    libraries = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    if not libraries:
        missing_program("faketime is not installed")
    return {**os.environ, "LD_PRELOAD": str(libraries[0]), "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


@pytest.mark.system
def test_wrong_clock_on_a_worker_does_not_expire_leases_or_change_when_jobs_are_due(pg_harness: Harness) -> None:
    ahead = pg_harness.process(how={"env": _env_with_clock_offset("+1h")}, slots="4", **SHORT_LEASE).ready()
    behind = pg_harness.process(how={"env": _env_with_clock_offset("-1h")}, slots="4", **SHORT_LEASE).ready()
    late = tasks.work.options(delay=3).enqueue(pg_harness.marks_path)
    expiring = tasks.add.options(expires=60).enqueue(2, 2)
    long = [tasks.rest.enqueue(pg_harness.marks_path, 2.5) for _ in range(4)]
    flaky = tasks.fail_soon.enqueue(pg_harness.marks_path)
    assert expiring.result("45s") == 4
    rows = [pg_harness.ended(job) for job in long]
    assert {(row.state, row.epoch) for row in rows} == {(State.SUCCEEDED, 1)}, "no lease was lost to a clock"
    assert pg_harness.ended(flaky).attempt == 1
    row = pg_harness.ended(late)
    assert (row.started_at or 0) - row.created_at >= 3_000_000, "it is due by the store's clock"
    for process, hours in ((ahead, 1), (behind, -1)):
        assert process.is_alive
        assert not process.events_named("session.lost")
        clock = int(process.events_named("session.opened")[0]["clock"]) - time.time()
        assert abs(clock - hours * 3600) < 120, "its clock is wrong indeed"


# ── jobs that take the process down ───────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_job_that_keeps_killing_its_worker_process_is_dead_lettered_while_other_jobs_succeed(harness: Harness) -> None:
    poison = tasks.leave_by_exit.enqueue(harness.marks_path)
    bystanders = [tasks.rest.enqueue(harness.marks_path, 0.2) for _ in range(6)]
    process, deaths = harness.process(), 0
    limit = time.monotonic() + 2 * WAIT_SECONDS
    while not harness.row(poison).state.ended:
        assert time.monotonic() < limit
        if not process.is_alive:
            deaths += 1
            process = harness.process()
        time.sleep(0.01)
    assert deaths <= 2, "alone in a child process it takes no worker down any more"
    rows = [harness.ended(job) for job in bystanders]
    assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 0, 0)}
    row = harness.row(poison)
    assert (row.state, row.attempt, row.crashes) == (State.DEAD, 0, 3)
    (dead,) = tasks.app.dead.list()
    assert dead.reason == "poison"
    assert "ended with exit status 0" in dead.error


# ── jobs that do not stop ──
@pytest.mark.slow
def test_task_in_an_endless_loop_blocks_neither_the_heartbeat_nor_the_shutdown_of_the_worker(
    sqlite_harness: Harness,
) -> None:
    process = sqlite_harness.process(grace="500ms", slots="4", **SHORT_LEASE)
    endless = [tasks.spin.enqueue(sqlite_harness.marks_path) for _ in range(2)]
    until(lambda: len(sqlite_harness.marks("began")) == 2)
    other = tasks.add.enqueue(1, 2)
    assert other.result("45s") == 3
    time.sleep(SHORT_LEASE_S + 0.5)
    assert not process.events_named("session.lost"), "the lease is kept beside jobs that compute"
    process.signal(signal.SIGTERM)
    assert process.ended() == 0
    assert {(row.state, row.attempt, row.releases) for row in map(sqlite_harness.row, endless)} == {(State.READY, 0, 1)}


@pytest.mark.slow
def test_worker_keeps_its_lease_while_cpu_bound_tasks_run_in_its_threads(sqlite_harness: Harness) -> None:
    sqlite_harness.process(slots="8", **SHORT_LEASE).ready()
    made = [tasks.compute.enqueue(sqlite_harness.marks_path, SHORT_LEASE_S + 1) for _ in range(4)]
    rows = [sqlite_harness.ended(job) for job in made]
    assert {(row.state, row.epoch) for row in rows} == {(State.SUCCEEDED, 1)}


def test_job_that_ignores_cancellation_is_marked_cancelled_and_its_late_result_is_discarded(
    sqlite_harness: Harness,
) -> None:
    worker = sqlite_harness.worker()
    job = tasks.swallow.enqueue(sqlite_harness.marks_path)
    until(lambda: sqlite_harness.marks("began"))
    job.cancel("enough", grace=0.2)
    row = sqlite_harness.ended(job)
    assert (row.state, row.result) == (State.CANCELLED, None)
    until(lambda: sqlite_harness.marks("swallowed"))
    assert not sqlite_harness.marks("ended")
    Path(f"{sqlite_harness.marks_path}.go").touch()
    until(lambda: sqlite_harness.marks("ended"))
    assert worker.status().abandoned == 1
    assert sqlite_harness.row(job).state is State.CANCELLED


@pytest.mark.slow
def test_child_process_holding_gil_is_killed_on_timeout(sqlite_harness: Harness) -> None:
    sqlite_harness.worker(**SHORT_LEASE)
    job = tasks.sit_on_the_lock.options(timeout=SHORT_LEASE_S).enqueue(sqlite_harness.marks_path)
    row = sqlite_harness.ended(job)
    assert (row.state, row.error) == (State.DEAD, "ran into its timeout")
    (mark,) = sqlite_harness.marks("began")
    until(lambda: not psutil.pid_exists(mark.pid))
    assert not sqlite_harness.events_named("session.lost")


@pytest.mark.slow
def test_job_still_succeeds_after_holding_the_gil_for_longer_than_the_lease(harness: Harness) -> None:
    process = harness.process(lease="1s").ready()
    job = tasks.hold_the_lock.enqueue(harness.marks_path, 2500)
    row = harness.ended(job)
    # When the GIL is free again, either the heartbeat releases the job first, or the consumer settles it first.
    assert (row.state, row.attempt, row.crashes) == (State.SUCCEEDED, 0, 0)
    assert row.epoch in (1, 2)
    until(lambda: process.events_named("session.lost"))
    assert process.is_alive


@pytest.mark.slow
def test_short_lived_fork_in_task_thread_does_not_disturb_worker(harness: Harness) -> None:
    process = harness.process(lease="10s", slots="8").ready()
    forking = [tasks.fork_here.enqueue(harness.marks_path, 20) for _ in range(4)]
    others = [tasks.work.enqueue(harness.marks_path) for _ in range(100)]
    rows = [harness.ended(job) for job in (*forking, *others)]
    assert {(row.state, row.epoch) for row in rows} == {(State.SUCCEEDED, 1)}
    assert not process.events_named("session.lost")
    assert not process.events_named("worker.defect")


@pytest.mark.slow
def test_processes_spawned_by_a_task_are_killed_when_its_job_times_out(sqlite_harness: Harness) -> None:
    worker = sqlite_harness.worker()
    job = tasks.multiply.enqueue(sqlite_harness.marks_path)
    until(lambda: len(sqlite_harness.marks("bred")) == 12)
    family = {mark.pid for mark in sqlite_harness.marks()}
    expire_timeouts(worker)
    assert sqlite_harness.ended(job).state is State.DEAD
    until(lambda: not any(map(_is_alive, family)))


@pytest.mark.slow
def test_processes_spawned_by_a_task_die_when_the_worker_is_killed(sqlite_harness: Harness) -> None:
    process = sqlite_harness.process()
    tasks.multiply.enqueue(sqlite_harness.marks_path)
    until(lambda: len(sqlite_harness.marks("bred")) == 12)
    process.kill()
    family = {mark.pid for mark in sqlite_harness.marks()}
    until(lambda: not any(map(_is_alive, family)), 15)


def _is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.slow
def test_child_process_frozen_by_sigstop_is_killed_when_its_job_times_out(sqlite_harness: Harness) -> None:
    worker = sqlite_harness.worker()
    job = tasks.sleep_apart.options(timeout="1h").enqueue(sqlite_harness.marks_path)
    until(lambda: sqlite_harness.marks("began"))
    os.kill(sqlite_harness.marks("began")[0].pid, signal.SIGSTOP)
    expire_timeouts(worker)
    row = sqlite_harness.ended(job)
    assert (row.state, row.error) == (State.DEAD, "ran into its timeout")


@pytest.mark.slow
def test_worker_is_unaffected_when_a_task_corrupts_the_state_of_its_own_child_process(sqlite_harness: Harness) -> None:
    here = os.getcwd()  # noqa: PTH109  the test checks that this directory is unchanged
    worker = sqlite_harness.worker(slots="2")
    assert sqlite_harness.ended(tasks.vandalise.enqueue(sqlite_harness.marks_path)).state is State.SUCCEEDED
    assert sqlite_harness.ended(tasks.sleep_apart.enqueue(sqlite_harness.marks_path)).error == "ran into its timeout"
    assert tasks.add_apart.enqueue(1, 2).result("45s") == 3
    assert tasks.add.enqueue(1, 2).result("45s") == 3
    assert os.getcwd() == here  # noqa: PTH109
    assert worker.healthy
