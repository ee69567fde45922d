"""Test an in-process worker on a real store, with every executor and every way in which a run can end."""

import threading
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

from relet import App, State
from relet.clock import Ids, SystemClock
from relet.errors import DefinitionError, Refused, SchemaMismatch, UsageError
from relet.job.job import Counters, NewJob
from relet.job.outcome import Ended
from relet.testing.manual_worker import ManualWorker
from relet.work.runs.context_backend import RunStop
from tests.support.units import SECOND
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox
from tests.work.timing import BUSY_HEARTBEAT, SHORT_LEASE, SHORT_LEASE_S, expire_timeouts

ERRORS = ["value", "exit", "interrupt", "generator", "cancelled", "group", "unspeakable", "huge", "stop", "surrogate"]


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.add, tasks.add_plainly, tasks.add_apart, tasks.add_apart_async])
def test_every_executor_returns_the_result_of_its_task(any_sandbox: Sandbox, task: Any) -> None:
    any_sandbox.worker()
    assert task.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_each_of_many_jobs_runs_once(any_sandbox: Sandbox) -> None:
    jobs = tasks.app.enqueue_many([tasks.add.call(n, 1) for n in range(500)])
    jobs += tasks.app.enqueue_many([tasks.add_plainly.call(n, 1) for n in range(500)])
    any_sandbox.worker(slots=50, lease="10m")
    assert [job.result("45s") for job in jobs] == [n + 1 for n in range(500)] * 2
    assert all(any_sandbox.row(job).epoch == 1 for job in jobs)


@pytest.mark.slow
@pytest.mark.parametrize("name", ERRORS)
@pytest.mark.parametrize("task", [tasks.raise_async, tasks.raise_plainly])
def test_any_exception_fails_job_without_harming_worker(sandbox: Sandbox, task: Any, name: str) -> None:
    worker = sandbox.worker()
    row = sandbox.ended(task.enqueue(name))
    assert row.state is State.DEAD
    assert row.error
    assert len(row.error) <= 5000
    assert tasks.add.enqueue(1, 1).result("45s") == 2
    assert [event["task"] for event in sandbox.emitted("job.dead")] == [task.name]
    assert worker.healthy


@pytest.mark.slow
def test_any_exception_in_child_process_fails_job_without_killing_process(sandbox: Sandbox) -> None:
    sandbox.worker(slots=2)
    jobs = {name: tasks.raise_apart.enqueue(name) for name in ERRORS}
    for name, job in jobs.items():
        row = sandbox.ended(job)
        assert row.state is State.DEAD, name
        assert row.error, name
        assert "process" not in row.error, f"{name} took its process down: {row.error}"


@pytest.mark.slow
def test_failed_job_is_retried_until_it_succeeds(any_sandbox: Sandbox) -> None:
    any_sandbox.worker()
    assert tasks.flaky.enqueue(any_sandbox.ledger).result("45s") == 3
    assert any_sandbox.lines() == ["attempt 1", "attempt 2", "attempt 3"]


def test_unserializable_result_fails_job_without_retry(sandbox: Sandbox) -> None:
    sandbox.worker()
    row = sandbox.ended(tasks.unserialisable.enqueue())
    assert (row.state, row.epoch) == (State.DEAD, 1)
    assert row.error is not None
    assert row.error.startswith("result not serialisable")
    assert row.error.endswith("object. The function has run; its result is lost, and it is not tried again.")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["raise", "return"])
@pytest.mark.parametrize(
    ("kind", "state", "attempt", "epoch"),
    [
        ("snooze", State.SUCCEEDED, 0, 2),
        ("later", State.SUCCEEDED, 1, 2),
        ("reject", State.DEAD, 1, 1),
        ("cancel", State.CANCELLED, 0, 1),
    ],
)
def test_task_can_control_its_job_by_raising_or_returning_a_special_exception(
    any_sandbox: Sandbox, kind: str, how: str, state: State, attempt: int, epoch: int
) -> None:
    """It can snooze, retry, reject or cancel the job."""
    any_sandbox.worker()
    row = any_sandbox.ended(tasks.verdict.enqueue(kind, how, any_sandbox.ledger))
    assert (row.state, row.attempt, row.epoch) == (state, attempt, epoch)


def test_job_with_undecodable_arguments_fails_without_affecting_other_jobs(any_sandbox: Sandbox) -> None:
    bad = [
        NewJob(bytes([n]) * 16, tasks.add.name, args=text) for n, text in enumerate(["{", "[]", '{"a": "x"}', "null"])
    ]
    any_sandbox.store.enqueue(bad)
    any_sandbox.worker()
    assert tasks.add.enqueue(1, 1).result("45s") == 2
    for job in bad:
        until(lambda job=job: any_sandbox.store.insights.job(job.id).state is State.DEAD)  # type: ignore[misc,union-attr]


@pytest.mark.slow
def test_job_of_unknown_task_is_not_claimed(any_sandbox: Sandbox) -> None:
    any_sandbox.store.enqueue([NewJob(b"u" * 16, "nobody.knows")])
    any_sandbox.worker()
    assert tasks.add.enqueue(1, 1).result("45s") == 2
    row = any_sandbox.store.insights.job(b"u" * 16)
    assert row is not None
    assert (row.state, row.epoch) == (State.READY, 0)


@pytest.mark.slow
def test_each_concurrent_job_sees_its_own_context(sandbox: Sandbox) -> None:
    jobs = [tasks.who.enqueue() for _ in range(50)]
    sandbox.worker(slots=50)
    assert [job.result("45s") for job in jobs] == [str(job.id) for job in jobs]


def test_sync_task_runs_in_thread_not_on_event_loop(sandbox: Sandbox) -> None:
    sandbox.worker()
    assert tasks.in_thread.enqueue().result("45s").startswith("relet-thread")


# ── logs, usage and progress ──
@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.report, tasks.report_apart])
def test_logs_usage_and_cost_of_task_are_stored(any_sandbox: Sandbox, task: Any) -> None:
    any_sandbox.worker()
    job = task.enqueue()
    assert job.result("45s") == "1 1 1 True"
    insights = any_sandbox.store.insights
    (line,) = insights.logs(job.id.bytes, (0, -1), 10)
    assert (line.level, line.message, line.fields) == ("info", "hello", '{"answer":42}')
    used = [(use.kind, use.amount, use.unit, use.details) for use in insights.usage(job.id.bytes)]
    assert used == [("pages", "3", "", None), ("llm", "0.0125", "USD", '{"model":"m"}')]


@pytest.mark.slow
def test_running_job_has_a_lease_and_can_be_cancelled(any_sandbox: Sandbox) -> None:
    any_sandbox.worker()
    job = tasks.wait_plainly.enqueue(any_sandbox.ledger)
    until(lambda: any_sandbox.lines() == ["started"])
    (lease,) = any_sandbox.store.insights.leases()
    assert lease.job_id == job.id.bytes
    job.cancel("enough", grace="1h")
    assert any_sandbox.ended(job).state is State.CANCELLED


# ── timeouts ──────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_timeout_cancels_an_async_task(any_sandbox: Sandbox) -> None:
    any_sandbox.worker(cancel_grace="1h")
    row = any_sandbox.ended(tasks.sleep_async.enqueue(any_sandbox.ledger))
    assert (row.state, row.attempt, row.error) == (State.DEAD, 1, "ran into its timeout")
    assert any_sandbox.lines() == ["cleaned up"]


@pytest.mark.slow
def test_worker_gives_up_on_an_async_task_that_ignores_the_cancellation_at_its_timeout(sandbox: Sandbox) -> None:
    worker = sandbox.worker()
    row = sandbox.ended(tasks.stubborn_async.enqueue(sandbox.ledger))
    assert row.state is State.DEAD
    assert row.error == "ran into its timeout, and did not stop within the grace period"
    until(lambda: worker.status().abandoned == 1)
    assert tasks.add.enqueue(1, 1).result("45s") == 2
    sandbox.let_jobs_finish()
    until(lambda: "late" in sandbox.lines())
    assert sandbox.row(tasks.app.job(_id(row))).state is State.DEAD


@pytest.mark.slow
def test_stuck_thread_is_abandoned_and_its_late_result_is_rejected(sandbox: Sandbox) -> None:
    worker = sandbox.worker(slots=1)
    row = sandbox.ended(tasks.stubborn.enqueue(sandbox.ledger))
    assert row.state is State.DEAD
    assert tasks.add_plainly.enqueue(1, 1).result("45s") == 2, "another thread has taken its place"
    until(lambda: sandbox.emitted("job.abandoned"))
    sandbox.let_jobs_finish()
    until(lambda: sandbox.lines() == ["begun", "late"] and sandbox.emitted("job.too_late"))
    assert tasks.add_plainly.enqueue(2, 2).result("45s") == 4, "whatever the late one said has been heard by now"
    assert (worker.status().abandoned, sandbox.row(tasks.app.job(_id(row))).result) == (1, None)


def test_sync_task_checking_for_cancellation_stops_at_timeout(sandbox: Sandbox) -> None:
    worker = sandbox.worker(cancel_grace="1h")
    row = sandbox.ended(tasks.polite.enqueue())
    assert (row.state, row.error) == (State.DEAD, "ran into its timeout")
    assert worker.status().abandoned == 0


@pytest.mark.slow
def test_job_that_is_still_running_at_its_deadline_becomes_a_dead_letter(sandbox: Sandbox) -> None:
    sandbox.worker(cancel_grace="1h")
    row = sandbox.run_until_time_limit(tasks.wait_async, "deadline", lines=1)
    assert (row.state, row.error) == (State.DEAD, "its deadline passed while it ran")
    assert {dead.reason for dead in sandbox.store.insights.dead(_all())} == {"deadline"}


def test_expired_job_is_not_started(sandbox: Sandbox) -> None:
    job = tasks.wait_async.options(expires=0.001).enqueue(sandbox.ledger)
    sandbox.worker()
    assert sandbox.ended(job).state is State.CANCELLED
    assert sandbox.lines() == []


# ── cancelling ────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.wait_async, tasks.wait_plainly, tasks.wait_apart])
def test_cancelling_a_running_job_stops_its_task_and_records_the_reason(any_sandbox: Sandbox, task: Any) -> None:
    any_sandbox.worker()
    job = task.enqueue(any_sandbox.ledger)
    until(lambda: any_sandbox.lines() == ["started"])
    job.cancel("not needed", grace="1h")
    row = any_sandbox.ended(job)
    assert (row.state, row.error) == (State.CANCELLED, "not needed")
    until(lambda: any_sandbox.lines() == ["started", "ended"])


def test_job_that_was_cancelled_before_its_claim_does_not_start(any_sandbox: Sandbox) -> None:
    job = tasks.wait_async.enqueue(any_sandbox.ledger)
    job.cancel("too late")
    any_sandbox.worker()
    assert any_sandbox.ended(job).state is State.CANCELLED
    assert any_sandbox.lines() == []


# ── effects ───────────────────────────────────────────────────────────────────────────────────────────────────────────
def effects(sandbox: Sandbox) -> list[int]:
    import apsw

    connection = apsw.Connection(sandbox.url.removeprefix("sqlite:///"))
    connection.execute("create table if not exists effect (n integer)")
    found = [n for (n,) in connection.execute("select n from effect order by n")]
    connection.close()
    return found


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.effect, tasks.effect_async, tasks.effect_apart])
def test_database_writes_of_a_task_are_committed_when_its_job_succeeds(sandbox: Sandbox, task: Any) -> None:
    effects(sandbox)
    worker = sandbox.worker()
    assert task.enqueue(5).result("45s") == "done"
    assert effects(sandbox) == [5]
    until(lambda: worker.status().jobs_completed == 1 and not worker.status().active_jobs)


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.effect, tasks.effect_async, tasks.effect_apart])
def test_logs_and_usage_are_stored_when_task_commits_own_transaction(sandbox: Sandbox, task: Any) -> None:
    effects(sandbox)
    worker = sandbox.worker()
    job = task.enqueue(5)
    assert job.result("45s") == "done"
    worker.drain()
    assert worker.wait(WAIT_SECONDS)
    assert [line.message for line in sandbox.store.insights.logs(job.id.bytes, (0, 0), 10)] == ["told"]
    assert [(used.kind, used.amount) for used in sandbox.store.insights.usage(job.id.bytes)] == [("pages", "3")]


def test_database_writes_are_rolled_back_if_a_job_is_cancelled_just_before_its_result_is_saved(
    sandbox: Sandbox,
) -> None:
    effects(sandbox)
    job = tasks.effect.enqueue(5)
    hand = ManualWorker(
        tasks.app.open_store, Ids(SystemClock()).session(), tasks.app.tasks, SystemClock(), 60_000_000, ()
    )
    claim = hand.claim([tasks.effect.name])
    assert claim is not None
    run, outcome = hand.run(claim)
    assert outcome.ended is Ended.SUCCESS
    run.stop = RunStop(Ended.CANCEL, "too late")
    hand.settle(run, outcome)
    hand.close()
    assert sandbox.row(job).state is State.CANCELLED
    assert effects(sandbox) == []


@pytest.mark.parametrize("how", ["inside", "after"])
def test_database_writes_of_a_task_are_rolled_back_when_its_job_fails(sandbox: Sandbox, how: str) -> None:
    effects(sandbox)
    sandbox.worker()
    assert sandbox.ended(tasks.effect.enqueue(5, how)).state is State.DEAD
    assert effects(sandbox) == []


# ── processes ─────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_child_process_is_reused_for_later_jobs(sandbox: Sandbox) -> None:
    sandbox.worker(slots=1)
    pids = {tasks.pid_apart.enqueue().result("45s") for _ in range(4)}
    assert len(pids) == 1


@pytest.mark.slow
def test_endless_loop_in_a_process_is_killed(sandbox: Sandbox) -> None:
    sandbox.worker()
    row = sandbox.ended(tasks.spin_apart.enqueue())
    assert (row.state, row.error) == (State.DEAD, "ran into its timeout")


@pytest.mark.slow
def test_task_in_a_child_process_can_run_its_cleanup_code_after_a_timeout(sandbox: Sandbox) -> None:
    worker = sandbox.worker(cancel_grace="1h")
    job = tasks.tidy_apart.enqueue(sandbox.ledger)
    until(sandbox.lines)
    expire_timeouts(worker)
    assert sandbox.ended(job).error == "ran into its timeout"
    until(lambda: sandbox.lines() == ["started", "cleaned up"])


@pytest.mark.slow
def test_timeout_kills_child_process_and_its_descendants(sandbox: Sandbox) -> None:
    import psutil

    sandbox.worker()
    assert sandbox.run_until_time_limit(tasks.breed, "timeout", lines=2).state is State.DEAD
    pids = [int(line) for line in sandbox.lines()]
    assert len(pids) == 2
    until(lambda: not any(psutil.pid_exists(pid) for pid in pids))


@pytest.mark.slow
def test_child_process_with_leftover_subprocess_is_not_reused(sandbox: Sandbox) -> None:
    import psutil

    sandbox.worker(slots=1)
    first = tasks.leave_behind.enqueue(sandbox.ledger).result("45s")
    assert tasks.pid_apart.enqueue().result("45s") != first
    until(lambda: not psutil.pid_exists(int(sandbox.lines()[0])))


@pytest.mark.slow
def test_child_process_that_ran_out_of_memory_is_replaced(sandbox: Sandbox) -> None:
    sandbox.worker(slots=1)
    pids = [sandbox.ended(tasks.fail_with_pid.enqueue(size)).error for size in (1, 2**31, 1)]
    assert pids[0] == pids[1] != pids[2]


@pytest.mark.slow
def test_memory_limit_is_enforced(sandbox: Sandbox) -> None:
    sandbox.worker()
    row = sandbox.ended(tasks.hoard.enqueue())
    assert row.state is State.DEAD
    assert row.error == "MemoryError"


@pytest.mark.slow
def test_cpu_time_limit_is_enforced(sandbox: Sandbox) -> None:
    sandbox.worker()
    row = sandbox.ended(tasks.burn.enqueue())
    assert row.error == "its process was killed by signal 24 (SIGXCPU; out of CPU time)"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "emitted"),
    [
        ("exit", "its process ended with exit status 3 in the middle of the run"),
        ("kill", "its process was killed by signal 9 (SIGKILL; out of memory?)"),
    ],
)
def test_child_process_death_counts_as_failed_attempt(sandbox: Sandbox, how: str, emitted: str) -> None:
    sandbox.worker()
    row = sandbox.ended(tasks.die_apart.enqueue(how))
    assert (row.state, row.attempt, row.crashes, row.error) == (State.DEAD, 3, 0, emitted)


@pytest.mark.slow
def test_task_that_closes_all_file_descriptors_fails_without_harming_the_worker(sandbox: Sandbox) -> None:
    sandbox.worker()
    assert sandbox.ended(tasks.close_everything.enqueue()).state is State.DEAD
    assert tasks.add_apart.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_job_suspected_of_crashing_workers_runs_in_child_process(any_sandbox: Sandbox) -> None:
    _suspect(any_sandbox, tasks.in_thread.name, b"s" * 16)
    any_sandbox.worker()
    until(lambda: any_sandbox.store.insights.job(b"s" * 16).state.ended)  # type: ignore[union-attr]
    row = any_sandbox.store.insights.job(b"s" * 16)
    assert row is not None
    assert row.result == '"MainThread"'


def _suspect(sandbox: Sandbox, task: str, job_id: bytes) -> None:
    """Create a job that was running on two workers when they died."""
    from relet.store.port.values import ClaimRequest, Lane, SessionInfo

    sandbox.store.enqueue([NewJob(job_id, task)])
    for n in range(2):
        session = bytes([n + 1]) * 16
        sandbox.store.open_session(SessionInfo(session, "w", "h", 1, (), (task,)), 1_000_000)
        want = ClaimRequest(1, (Lane("default", -1),), (task,))
        (claim,) = sandbox.store.turn(session, (), _no_notes(), want).claims
        assert claim.counters == Counters(0, 0, n, n)
        sandbox.store.reclaim(session, "test")


# ── worker lifecycle ──
@pytest.mark.slow
def test_draining_worker_finishes_its_running_jobs_and_starts_no_new_ones(sandbox: Sandbox) -> None:
    worker = sandbox.worker(lease="10m", grace="1h")
    job = tasks.wait_for_signal.enqueue(sandbox.ledger)
    until(sandbox.lines)
    worker.drain()
    assert worker.status().is_draining
    until(lambda: worker._dispatcher.consumer.stopping)
    waiting = tasks.add.enqueue(1, 1)
    assert not worker.wait("400ms")  # A worker that still claimed jobs would poll several times in this period.
    sandbox.let_jobs_finish()
    assert worker.wait(WAIT_SECONDS)
    assert sandbox.row(job).state is State.SUCCEEDED
    assert sandbox.row(waiting).epoch == 0


@pytest.mark.slow
@pytest.mark.parametrize("task", [tasks.wait_async, tasks.wait_plainly, tasks.wait_apart])
def test_job_still_running_after_the_shutdown_grace_period_is_requeued_without_using_an_attempt(
    any_sandbox: Sandbox, task: Any
) -> None:
    worker = any_sandbox.worker(lease="10m", grace="1h")
    job = task.enqueue(any_sandbox.ledger)
    until(lambda: any_sandbox.lines() == ["started"])
    worker.drain("100ms")
    assert worker.wait(WAIT_SECONDS)
    row = any_sandbox.row(job)
    assert (row.state, row.attempt, row.crashes, row.releases) == (State.READY, 0, 0, 1)


@pytest.mark.slow
def test_stopping_a_worker_requeues_even_a_job_that_cannot_be_interrupted(sandbox: Sandbox) -> None:
    worker = sandbox.worker()
    job = tasks.stubborn.options(timeout="1h", max_attempts=2).enqueue(sandbox.ledger)
    until(sandbox.lines)
    worker.stop()
    assert worker.wait(WAIT_SECONDS)
    sandbox.let_jobs_finish()
    assert sandbox.row(job).state is State.READY
    until(lambda: sandbox.lines() == ["begun", "late"])


def test_worker_is_no_longer_listed_as_active_after_it_shuts_down(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker()
    until(any_sandbox.store.insights.sessions)
    worker.drain()
    worker.wait()
    assert not any_sandbox.store.insights.sessions()
    (row,) = any_sandbox.store.insights.sessions(60_000_000)
    assert (row.end_cause, row.held) == ("drained", 0)


def test_status_lists_running_jobs(sandbox: Sandbox) -> None:
    worker = sandbox.worker(slots=3)
    job = tasks.wait_async.enqueue(sandbox.ledger)
    until(sandbox.lines)
    status = worker.status()
    assert (status.is_running, status.active_jobs, status.max_concurrent_jobs) == (True, 1, 3)
    assert (status.active_job_ids, status.lease_duration_seconds) == ((job.id,), 60.0)


@pytest.mark.slow
def test_operator_can_drain_a_worker_remotely_through_the_database(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(lease="10m", grace="1h")
    until(any_sandbox.store.insights.sessions)
    tasks.app.workers.drain(any_sandbox.store.insights.sessions()[0].worker)
    assert worker.wait(WAIT_SECONDS)


def test_worker_immediately_reports_to_the_store_that_it_is_draining(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(lease="10m", grace="1h")
    assert tasks.add.enqueue(1, 2).result("45s") == 3
    tasks.wait_for_signal.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    until(lambda: worker.status().jobs_completed == 1)
    worker.drain()
    until(lambda: any_sandbox.store.insights.sessions()[0].verb == "drain")
    until(lambda: any_sandbox.store.insights.sessions()[0].done == 1)
    assert not any_sandbox.emitted("worker.asked"), "nobody asked"
    worker.stop()
    assert worker.wait(WAIT_SECONDS)


@pytest.mark.slow
def test_worker_saves_its_final_job_counts_to_the_store_when_it_exits(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(lease="10m", grace="1h")
    until(lambda: any_sandbox.emitted("session.opened"))
    jobs = [tasks.nap.enqueue(any_sandbox.ledger, 0.3) for _ in range(3)]
    until(any_sandbox.lines)
    worker.drain()
    assert worker.wait(WAIT_SECONDS)
    done = sum(any_sandbox.row(job).state is State.SUCCEEDED for job in jobs)
    (row,) = any_sandbox.store.insights.sessions(60_000_000)
    assert (row.done, row.busy) == (done, 0)
    assert done > 0


@pytest.mark.slow
def test_operator_can_stop_draining_worker(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(lease="10m", grace="1h")
    tasks.wait_for_signal.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    worker.drain()
    until(lambda: any_sandbox.store.insights.sessions()[0].verb == "drain")
    tasks.app.workers.stop(any_sandbox.store.insights.sessions()[0].worker)
    assert worker.wait(WAIT_SECONDS)


def test_worker_gets_a_new_lease_and_keeps_working_after_its_lease_is_revoked(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker()
    job = tasks.wait_async.enqueue(any_sandbox.ledger)
    until(lambda: any_sandbox.lines() == ["started"])
    (row,) = any_sandbox.store.insights.sessions()
    any_sandbox.store.reclaim(row.id, "by hand")
    until(lambda: any_sandbox.lines().count("started") == 2)
    # The new session does not wait for the first run's cancellation, so that run may end after the second has started.
    until(lambda: sorted(any_sandbox.lines()) == ["ended", "started", "started"])
    assert len(any_sandbox.emitted("session.lost")) == 1
    until(lambda: any_sandbox.emitted("job.fenced"))
    assert worker.status().holds_lease
    assert any_sandbox.row(job).epoch == 2


def test_worker_ignores_the_expiry_of_a_lease_that_it_has_already_replaced(sandbox: Sandbox) -> None:
    """The watchdog fences an old session after the heartbeat has opened a new one.

    The worker must continue to claim.
    """
    worker = sandbox.worker()
    until(sandbox.store.insights.sessions)
    (first,) = sandbox.store.insights.sessions()
    sandbox.store.reclaim(first.id, "by hand")
    until(lambda: len(sandbox.emitted("session.opened")) == 2)
    job = tasks.wait_async.enqueue(sandbox.ledger)
    until(lambda: sandbox.lines() == ["started"])
    worker._lease_expiry.fence(first.id, "it could not be renewed in time")
    assert sandbox.emitted("session.lost") == [{"cause": "its session was ended and its jobs were requeued"}]
    assert tasks.add.enqueue(1, 2).result("45s") == 3
    assert sandbox.row(job).epoch == 1
    assert sandbox.lines() == ["started"], "what runs under the next session was not told to end"


@pytest.mark.slow
def test_worker_keeps_its_lease_while_a_task_blocks_the_event_loop(sandbox: Sandbox) -> None:
    sandbox.worker(**SHORT_LEASE)
    job = tasks.block_loop.enqueue(sandbox.ledger)
    until(sandbox.lines)
    blocked_at = sandbox.store.now()
    until(lambda: sandbox.store.insights.sessions()[0].renewed_at > blocked_at + SHORT_LEASE_S * SECOND)
    sandbox.let_jobs_finish()
    job.result("45s")
    assert sandbox.row(job).epoch == 1
    assert not sandbox.emitted("session.lost")


def _id(row: Any) -> Any:
    from uuid import UUID

    return UUID(bytes=row.id)


def _all() -> Any:
    from relet.store.port.rows import DeadFilter

    return DeadFilter()


def _no_notes() -> Any:
    from relet.store.port.values import JobUpdates

    return JobUpdates()


# ── startup errors and health ──
def test_process_task_that_cannot_be_imported_is_rejected_at_startup(sandbox: Sandbox) -> None:
    app = App(sandbox.url)

    @app.task(executor="process")
    def inner() -> None: ...

    with pytest.raises(DefinitionError, match="a child process cannot import its function"):
        app.worker().start()


def test_unknown_schema_version_is_rejected_at_startup(sandbox: Sandbox) -> None:
    import apsw

    connection = apsw.Connection(sandbox.url.removeprefix("sqlite:///"))
    connection.execute("insert into relet_schema_version values (9999, 9999, 0)")
    connection.close()
    app = App(sandbox.url)
    with pytest.raises(SchemaMismatch):
        app.worker().start()


def test_worker_cannot_be_started_twice(sandbox: Sandbox) -> None:
    worker = sandbox.worker()
    with pytest.raises(UsageError, match="has been started before"):
        worker.start()


def test_worker_that_fails_to_start_leaves_no_descriptor_open(shared_url: str) -> None:
    with App(shared_url) as app:

        @app.around_worker
        def refuse() -> Iterator[None]:
            raise ValueError("not today")
            yield

        def count_after_failed_start() -> int:
            with pytest.raises(ValueError, match="not today"):
                app.worker().start()
            return psutil.Process().num_fds()

        first = count_after_failed_start()
        assert count_after_failed_start() <= first


def test_draining_a_worker_that_was_never_started_finishes_immediately(sandbox: Sandbox) -> None:
    worker = tasks.app.worker()
    worker.drain()
    assert worker.wait(0)


@pytest.mark.slow
def test_blocked_event_loop_makes_worker_unhealthy(sandbox: Sandbox) -> None:
    worker = sandbox.worker(lease="1s")
    assert worker.healthy
    job = tasks.block_loop.enqueue(sandbox.ledger)
    until(lambda: worker.status().ailments == ("loop",))
    sandbox.let_jobs_finish()
    job.result("45s")
    until(lambda: worker.healthy)


def test_task_is_notified_of_lost_lease(sandbox: Sandbox) -> None:
    sandbox.worker()
    tasks.await_loss.enqueue(sandbox.ledger)
    until(lambda: sandbox.lines() == ["started"])
    sandbox.store.reclaim(sandbox.store.insights.sessions()[0].id, "by hand")
    until(lambda: {"told", "LeaseLost"} <= set(sandbox.lines()))


def test_lease_lost_callback_runs_even_if_task_notices_loss_first(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = threading.Event()
    monkeypatch.setattr(sandbox, "_emit", lambda event, /, **_: event == "lease.lost" and seen.wait())
    sandbox.worker()
    tasks.await_loss.enqueue(sandbox.ledger)
    until(lambda: sandbox.lines() == ["started"])
    sandbox.store.reclaim(sandbox.store.insights.sessions()[0].id, "by hand")
    try:
        until(lambda: "told" in sandbox.lines())
    finally:
        seen.set()


@pytest.mark.slow
def test_job_that_endlessly_enqueues_copies_of_itself_is_stopped_by_the_backlog_limit(sandbox: Sandbox) -> None:
    sandbox.worker(max_backlog=1000)
    tasks.double.enqueue(1)
    until(lambda: sandbox.emitted("queue.full"))
    with pytest.raises(Refused, match="closed by max_backlog"):
        tasks.double.enqueue(0)
    until(lambda: any("Refused" in event["error"] for event in sandbox.emitted("job.failed")))


@pytest.mark.slow
def test_worker_with_all_slots_busy_is_not_reported_as_hung(any_sandbox: Sandbox) -> None:
    """The worker has nothing to claim, so each lease renewal reports that it is still making progress."""
    any_sandbox.worker(slots=1, **BUSY_HEARTBEAT)
    job = tasks.nap.enqueue(any_sandbox.ledger, 60)
    until(any_sandbox.lines)
    claimed_at = any_sandbox.row(job).started_at
    assert claimed_at is not None
    until(lambda: any_sandbox.store.insights.sessions()[0].turned_at > claimed_at + SECOND)
    assert any_sandbox.row(job).state is State.RUNNING


@pytest.mark.slow
def test_job_counts_of_a_worker_reach_the_store_without_waiting_for_the_next_lease_renewal(
    any_sandbox: Sandbox,
) -> None:
    """The next renewal is over three minutes away. `failed` counts attempts, and `dead` counts jobs."""
    any_sandbox.worker(lease="10m")
    any_sandbox.ended(tasks.flaky.enqueue(any_sandbox.ledger))
    any_sandbox.ended(tasks.raise_plainly.enqueue("value"))

    def counts() -> tuple[int, int, int]:
        (row,) = any_sandbox.store.insights.sessions()
        return row.done, row.failed, row.dead

    until(lambda: counts() == (1, 3, 1))


@pytest.mark.slow
def test_worker_reports_zero_lag_once_the_queue_is_empty(sandbox: Sandbox) -> None:
    job = tasks.nap.enqueue(sandbox.ledger, 60)
    worker = sandbox.worker(slots=1)
    until(lambda: worker.status().lag_seconds > 0)
    job.cancel()
    until(lambda: worker.status().lag_seconds == 0)
