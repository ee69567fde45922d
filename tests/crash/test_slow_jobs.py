"""Count the effects of slow jobs in real workers. The guide on failures shows this table in short."""

import os
import signal
from pathlib import Path

import pytest

from relet.work.executors.process_pool import ProcessPool
from tests.crash import tasks
from tests.crash.harness import Harness, Process
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TASKS = (
    *(tasks.slow_thread, tasks.slow_async, tasks.slow_process),
    *(tasks.slow_thread_once, tasks.slow_async_once, tasks.slow_process_once),
)

# The final state, how often the function began, and how often it reached its end.
ONCE = ("succeeded", 1, 1)
RESTARTED = ("succeeded", 2, 1)
DEAD_PARTLY = ("dead", 1, 0)


def start(harness: Harness, timeout: str | None = None, **settings: str):
    jobs = [task.options(timeout=timeout).enqueue(harness.marks_path) for task in TASKS]
    worker = harness.process(**settings)
    until(lambda: len({mark.job for mark in harness.marks("began")}) == len(jobs))
    return worker, jobs


def await_events(worker: Process, event: str, count: int) -> None:
    until(lambda: len(worker.events_named(event)) == count)


def let_threads_finish(harness: Harness) -> None:
    Path(f"{harness.marks_path}.go").touch()
    until(lambda: sum(mark.epoch == 1 for mark in harness.marks("finished")) == 2)


def await_halted_threads(harness: Harness, jobs) -> None:
    until(lambda: {str(jobs[0].id), str(jobs[3].id)} <= {mark.job for mark in harness.marks("halted")})


def late_return(harness: Harness):
    worker, jobs = start(harness, "2s", cancel_grace="5m")
    await_events(worker, "job.failed", 2)
    await_events(worker, "job.dead", 2)
    let_threads_finish(harness)
    await_events(worker, "job.late", 2)
    return jobs


def hang(harness: Harness):
    _, jobs = start(harness, "2s", cancel_grace="2s")
    for job in jobs:
        harness.ended(job)
        assert "_the_bank" in harness.store.insights.attempts(job.id.bytes)[0].stack
    await_halted_threads(harness, jobs)
    return jobs


def deploy(harness: Harness):
    worker, jobs = start(harness, grace="500ms")
    worker.signal(signal.SIGTERM)
    worker.ended()
    (warning,) = worker.events_named("worker.interrupted")
    assert set(warning["tasks"].split(", ")) == {f"1 of {task.name}" for task in TASKS}
    assert "at_most_once=True" in warning["advice"]
    harness.process()
    return jobs


def kill(harness: Harness):
    worker, jobs = start(harness)
    worker.kill()
    harness.process()
    return jobs


def lost_lease(harness: Harness):
    worker, jobs = start(harness)
    harness.store.reclaim(harness.row(jobs[0]).session_id, "lease expired")
    await_events(worker, "job.fenced", len(jobs))
    await_halted_threads(harness, jobs)
    return jobs


@pytest.mark.parametrize(
    ("incident", "by_default", "with_at_most_once"),
    [  # Each list has a thread, an async and a process task.
        (late_return, [ONCE, RESTARTED, RESTARTED], [ONCE, DEAD_PARTLY, DEAD_PARTLY]),
        (hang, [RESTARTED, RESTARTED, RESTARTED], [DEAD_PARTLY, DEAD_PARTLY, DEAD_PARTLY]),
        (deploy, [RESTARTED, RESTARTED, RESTARTED], [DEAD_PARTLY, DEAD_PARTLY, DEAD_PARTLY]),
        (kill, [RESTARTED, RESTARTED, RESTARTED], [DEAD_PARTLY, DEAD_PARTLY, DEAD_PARTLY]),
        (lost_lease, [RESTARTED, RESTARTED, RESTARTED], [DEAD_PARTLY, DEAD_PARTLY, DEAD_PARTLY]),
    ],
    ids=["late return", "hang", "deploy", "kill", "lost lease"],
)
def test_effects_and_final_state_of_a_slow_job(harness: Harness, incident, by_default, with_at_most_once):
    def result_of(job):
        state = harness.ended(job).state
        words = [mark.word for mark in harness.marks() if mark.job == str(job.id)]
        return state, words.count("began"), words.count("finished")

    jobs = incident(harness)

    assert [result_of(job) for job in jobs] == [*by_default, *with_at_most_once]
    letters = tasks.app.dead.list(reason="interrupted")
    assert {letter.id for letter in letters} == {job.id for job in jobs if job.state == "dead"}
    for letter in letters:
        assert "may have done some or all of its work" in letter.error
        tasks.app.dead.retry(letter.id)
        assert result_of(letter)[:2] == ("succeeded", 2)


def test_worker_that_refuses_a_repeat_logs_no_start_and_counts_no_failure(sqlite_harness: Harness, caplog):
    caplog.set_level("INFO", "relet")
    once, control = (task.enqueue(sqlite_harness.marks_path) for task in (tasks.slow_async_once, tasks.slow_async))
    killed = sqlite_harness.process()
    until(lambda: len(sqlite_harness.marks()) == 2)
    killed.kill()
    worker = sqlite_harness.worker()
    sqlite_harness.ended(control)

    assert until(lambda: sqlite_harness.events_named("job.dead"))[0]["job"] == str(once.id)
    assert [event["job"] for event in sqlite_harness.events_named("job.started")] == [str(control.id)]
    assert worker.status().jobs_failed == 0


def test_killed_child_makes_a_dead_letter_despite_the_retry_policy(sqlite_harness: Harness):
    job = tasks.slow_process_once.enqueue(sqlite_harness.marks_path)
    sqlite_harness.worker()
    os.kill(until(sqlite_harness.marks)[0].pid, signal.SIGKILL)

    assert sqlite_harness.ended(job).state == "dead"
    assert (tasks.app.dead.get(job.id).reason, len(sqlite_harness.marks())) == ("interrupted", 1)


def test_job_whose_child_is_stopped_before_the_task_begins_simply_runs(sqlite_harness: Harness, monkeypatch):
    children = []
    job = tasks.slow_process_once.enqueue(sqlite_harness.marks_path)
    with monkeypatch.context() as patch:
        patch.setattr(ProcessPool, "_send_run", lambda pool, child, *_: children.append(child))
        sqlite_harness.worker()
        until(lambda: children)
    children[0].kill()

    assert sqlite_harness.ended(job).state == "succeeded"
    assert [mark.epoch for mark in sqlite_harness.marks("began")] == [2]


def test_child_that_must_be_killed_at_its_timeout_still_says_where_it_was(sqlite_harness: Harness):
    job = tasks.slow_process_that_ignores_its_stop.options(timeout="2s").enqueue(sqlite_harness.marks_path)
    sqlite_harness.worker(cancel_grace="2s")
    sqlite_harness.ended(job)

    assert "in wait_for_the_bank" in tasks.app.dead.get(job.id).stack


def test_stop_that_interrupts_nothing_does_not_warn(sqlite_harness: Harness):
    worker = sqlite_harness.worker()
    sqlite_harness.ended(tasks.add.enqueue(1, 2))
    worker.stop()
    worker.wait()

    assert sqlite_harness.events_named("worker.interrupted") == []


def test_undo_of_a_cancel_restarts_only_the_jobs_without_at_most_once(harness: Harness):
    _, jobs = start(harness, cancel_grace="1s")
    action = tasks.app.bulk.start("cancel", state="running")
    assert {harness.ended(job).state for job in jobs} == {"cancelled"}
    assert tasks.app.jobs.again_all(state="cancelled", dry_run=True) == 3

    tasks.app.bulk.undo(action.id)
    until(lambda: len(tasks.app.dead.list(reason="interrupted")) == 3 and len(harness.marks("began")) >= 9)
    assert len(harness.marks("began")) == 9
