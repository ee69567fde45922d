"""A worker dies at a named crash point, and the next worker finds a consistent store.

A job is never in two states at once, and never in none.
"""

import signal
from typing import Any

import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.waiting import until
from tests.work.timing import BUSY_HEARTBEAT

CRASHED_CONNECTIONS = (
    "select 1 from pg_stat_activity where starts_with(application_name, 'crashing') and datname = current_database()"
)


def run_worker_until_crash(harness: Harness, point: str, **given: str) -> None:
    """Run a worker process until it is killed at this crash point, and the server has handled all that it sent."""
    is_postgres = harness.engine == "postgres"
    if is_postgres:
        given["url"] = f"{harness.url}{'&' if '?' in harness.url else '?'}application_name=crashing"
    process = harness.process(point=point, **given)
    assert process.ended() == -signal.SIGKILL
    if is_postgres:
        until(lambda: not harness.rows(CRASHED_CONNECTIONS))


def written(harness: Harness, when: str) -> bool:
    """Return whether the store call during which the process died took effect.

    For a crash inside the call, SQLite rolls back. PostgreSQL has already received the statement and executes it.
    """
    return when == "after" or (when == "inside" and harness.engine == "postgres")


def settled_inside(harness: Harness, when: str) -> bool:
    """Return whether a settle of several statements took effect.

    Both engines roll it back unless the commit was sent.
    """
    return when == "after"


# ── the claim ─────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
@pytest.mark.parametrize("when", ["before", "inside", "after"])
def test_worker_crash_while_claiming_a_job_does_not_count_as_a_failed_attempt(harness: Harness, when: str) -> None:
    job = tasks.work.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"turn:{when}:claim")
    claimed = written(harness, when)
    row = harness.row(job)
    assert (row.state, row.epoch) == ((State.RUNNING, 1) if claimed else (State.READY, 0))
    assert harness.marks() == []
    harness.worker()
    row = harness.ended(job)
    assert (row.state, row.epoch, row.attempt, row.crashes) == (State.SUCCEEDED, 1 + claimed, 0, 0)
    assert harness.history(job)[:-1] == ["lost"] * claimed
    assert len(harness.marks("ended")) == 1


# ── the task function ──
@pytest.mark.slow
@pytest.mark.parametrize("where", ["before", "behind"])
def test_job_that_runs_again_after_a_worker_crash_has_the_same_idempotency_key(harness: Harness, where: str) -> None:
    job = tasks.aim.enqueue(harness.marks_path, where)
    assert harness.process().ended() == -signal.SIGKILL
    harness.worker()
    row = harness.ended(job)
    assert (row.state, row.epoch, row.attempt, row.crashes) == (State.SUCCEEDED, 2, 0, 0)
    effects = [mark for mark in harness.marks() if mark.word.startswith("effect")]
    assert [mark.epoch for mark in effects] == ([2] if where == "before" else [1, 2])
    assert {mark.word for mark in effects} == {f"effect:{job.id}"}


# ── the end of a run ──────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
@pytest.mark.parametrize("when", ["before", "inside", "after"])
def test_job_runs_again_after_a_worker_crash_only_if_its_success_was_not_yet_saved(harness: Harness, when: str) -> None:
    job = tasks.work.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"turn:{when}:success")
    done = written(harness, when)
    assert (harness.row(job).state is State.SUCCEEDED) == done
    harness.worker()
    assert tasks.add.enqueue(1, 2).result("45s") == 3
    row = harness.ended(job)
    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 1 if done else 2, 0)
    assert len(harness.marks("ended")) == (1 if done else 2)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
def test_failed_attempt_counts_once_even_if_the_worker_crashes_while_saving_it(harness: Harness, when: str) -> None:
    job = tasks.fail.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"turn:{when}:retry")
    done = settled_inside(harness, when)
    harness.worker()
    until(lambda: harness.row(job).state is State.SCHEDULED)
    row = harness.row(job)
    assert (row.epoch, row.attempt, row.crashes) == (1 if done else 2, 1, 0)
    assert harness.history(job) == (["failure"] if done else ["lost", "failure"])
    assert row.run_at is not None
    assert row.run_at > harness.store.now() + 500_000_000
    assert len(harness.marks("began")) == (1 if done else 2)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
def test_worker_crash_while_saving_a_permanent_failure_leaves_exactly_one_dead_letter(
    harness: Harness, when: str
) -> None:
    job = tasks.fail_for_good.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"turn:{when}:dead")
    done = settled_inside(harness, when)
    dead = harness.rows("select count(*) from relet.dead")[0][0]
    running = harness.held()
    assert (dead, running) == ((1, 0) if done else (0, 1))
    harness.worker()
    row = harness.ended(job)
    assert (row.state, row.epoch, row.attempt, row.crashes) == (State.DEAD, 1 if done else 2, 1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
@pytest.mark.parametrize(
    ("task", "about", "state"),
    [(tasks.snooze, "snooze", State.SCHEDULED), (tasks.give_up, "cancel", State.CANCELLED)],
)
def test_worker_crash_while_postponing_or_cancelling_a_job_does_not_count_as_a_failed_attempt(
    harness: Harness, task: Any, about: str, state: State, when: str
) -> None:
    job = task.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"turn:{when}:{about}")
    done = settled_inside(harness, when)
    assert (harness.row(job).state is state) == done
    harness.worker()
    until(lambda: harness.row(job).state is not State.RUNNING and harness.row(job).epoch > (not done))
    until(lambda: harness.row(job).state in (state, State.SUCCEEDED))
    assert harness.row(job).attempt == 0


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
def test_database_writes_of_a_task_are_committed_exactly_once_despite_a_worker_crash(
    harness: Harness, when: str
) -> None:
    harness.rows("create table effect (job text, epoch integer)")
    job = tasks.pay.enqueue(harness.marks_path)
    run_worker_until_crash(harness, f"effects:{when}")
    done = settled_inside(harness, when)
    harness.worker()
    row = harness.ended(job)
    assert (row.state, row.epoch) == (State.SUCCEEDED, 1 if done else 2)
    assert harness.rows("select job, epoch from effect") == [(str(job.id), row.epoch)]


def test_job_logs_and_costs_survive_a_crash_right_after_the_task_commits(harness: Harness) -> None:
    harness.rows("create table effect (job text, epoch integer)")
    job = tasks.pay.enqueue(harness.marks_path)
    run_worker_until_crash(harness, "effects:after")
    lines = harness.store.insights.logs(job.id.bytes, (0, 0), 10)
    assert [(line.epoch, line.message) for line in lines] == [(1, "about to pay"), (1, "paid")]
    assert [(used.kind, used.amount) for used in harness.store.insights.usage(job.id.bytes)] == [("cents", "5")]


# ── maintenance ──
@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "when"), [("reclaim", "inside"), ("reclaim_expired", "inside"), ("reclaim_expired", "after")]
)
def test_jobs_survive_a_second_crash_during_crash_recovery(harness: Harness, method: str, when: str) -> None:
    jobs = [tasks.rest.enqueue(harness.marks_path, 0.2) for _ in range(5)]
    # If the other workers use a different lock directory, only the lease expiry reveals the dead worker.
    elsewhere = {} if method == "reclaim" else {"lock_dir": str(harness.folder / "elsewhere")}
    run_worker_until_crash(harness, "turn:after:claim", lease="1s" if elsewhere else "30s", **elsewhere)
    assert harness.held() == 5
    run_worker_until_crash(
        harness,
        f"{method}:{when}:found" if when == "after" else f"{method}:{when}",
        lease="60s" if not elsewhere else "1s",
    )
    harness.worker(lease="2s")
    rows = [harness.ended(job) for job in jobs]
    assert {(row.state, row.attempt, row.crashes) for row in rows} == {(State.SUCCEEDED, 0, 0)}
    assert all(harness.history(job)[0] == "lost" for job in jobs)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
def test_delayed_jobs_still_run_after_a_worker_crashes_while_moving_them_to_the_ready_queue(
    harness: Harness, when: str
) -> None:
    jobs = [tasks.work.options(delay=0.01).enqueue(harness.marks_path) for _ in range(5)]
    run_worker_until_crash(harness, f"promote:{when}:found")
    harness.worker()
    assert {harness.ended(job).state for job in jobs} == {State.SUCCEEDED}


@pytest.mark.slow
@pytest.mark.parametrize("when", ["inside", "after"])
def test_running_job_is_requeued_exactly_once_when_its_worker_crashes_at_the_end_of_shutdown(
    harness: Harness, when: str
) -> None:
    job = tasks.rest.enqueue(harness.marks_path, 60)
    process = harness.process(point=f"end_session:{when}", grace="100ms")
    until(lambda: harness.marks("began"))
    process.signal(signal.SIGTERM)
    assert process.ended() == -signal.SIGKILL
    harness.worker()
    until(lambda: len(harness.marks("began")) == 2)
    row = harness.row(job)
    assert (row.epoch, row.attempt, row.crashes, row.releases) == (2, 0, 0, 1)


@pytest.mark.slow
def test_job_uses_no_attempt_if_its_worker_is_killed_during_shutdown(
    harness: Harness,
) -> None:
    job = tasks.rest.enqueue(harness.marks_path, 60)
    process = harness.process(grace="60s")
    until(lambda: harness.marks("began"))
    process.signal(signal.SIGTERM)
    until(lambda: process.events_named("worker.draining"))
    process.kill()
    harness.worker()
    until(lambda: len(harness.marks("began")) == 2)
    row = harness.row(job)
    assert (row.epoch, row.attempt, row.crashes) == (2, 0, 0)


# ── SIGTERM during a store call ──
@pytest.mark.slow
@pytest.mark.parametrize("point", ["turn:after:claim", "turn:before:success", "renew:before", "open_session:after"])
def test_sigterm_during_store_call_stops_worker_gracefully(harness: Harness, point: str) -> None:
    jobs = [tasks.rest.enqueue(harness.marks_path, 0.1) for _ in range(6)]
    method, when, about = (*point.split(":"), "")[:3]
    process = harness.process(point=f"{method}:{when}:{about}:term", slots="2", **BUSY_HEARTBEAT)
    assert process.ended() == 0
    assert harness.held() == 0
    assert not harness.store.insights.sessions()
    rows = [harness.row(job) for job in jobs]
    assert {row.state for row in rows} <= {State.READY, State.SUCCEEDED}
    assert all((row.attempt, row.crashes) == (0, 0) for row in rows)
    assert len(harness.marks("ended")) == sum(row.state is State.SUCCEEDED for row in rows), (
        "what was begun was finished"
    )
