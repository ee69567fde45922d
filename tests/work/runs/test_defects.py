"""A run gets an outcome and frees its slot, even if Relet's own code raises while ending it."""

import logging
from threading import Event

import pytest

from relet import App, Context
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks as sandbox_tasks
from tests.work.runs import defective_tasks as tasks
from tests.work.timing import expire_timeouts


@pytest.fixture
def app(any_sandbox):
    tasks.app.settings = sandbox_tasks.app.settings
    yield tasks.app
    tasks.app.close()


def run_in_one_slot(app, *jobs):
    with app.worker(slots=1, grace=0):
        until(lambda: all(job.state.ended for job in jobs))
        tasks.healthy.enqueue().result(WAIT_SECONDS)


@pytest.mark.parametrize(
    ("name", "attempts"),
    [
        ("in_thread", 2),
        ("on_loop", 2),
        ("in_child", 2),
        ("in_step", 1),
        ("only_once", 1),
        ("gives_up", 1),
        ("without_policy", 1),
    ],
)
def test_job_fails_with_its_own_error_and_the_defect_is_logged(app, caplog, name, attempts):
    job = getattr(tasks, name).enqueue()
    run_in_one_slot(app, job)

    assert job.state == "dead"
    assert sum("ConnectionError: declined" in attempt.error for attempt in job.attempts) == attempts
    assert f"internal error in Relet at the end of job {job.id}" in caplog.text
    assert "hunter2" not in caplog.text


def test_items_of_a_chunk_fail_with_an_error_that_cannot_be_classified(app):
    jobs = [tasks.in_chunk.enqueue(item) for item in (1, 2)]
    run_in_one_slot(app, *jobs)

    assert all("declined" in job.attempts[-1].error for job in jobs)


@pytest.mark.slow
def test_backoff_function_that_exits_gets_the_default_delay(app):
    job = tasks.exits_in_backoff.enqueue()
    run_in_one_slot(app, job)

    assert "declined (the back-off function raised SystemExit" in job.attempts[0].error


@pytest.mark.slow
def test_log_filter_that_raises_in_the_worker_does_not_fail_a_childs_job(app, monkeypatch):
    monkeypatch.setattr(logging.getLogger("defective"), "filters", [lambda record: int(record.msg)])
    jobs = [tasks.logs_in_child.options(max_attempts=1).enqueue() for _ in range(5)]
    run_in_one_slot(app, *jobs)

    assert {job.state for job in jobs} == {"succeeded"}


def test_event_callback_that_raises_does_not_lose_a_success(sandbox):
    app = App(sandbox.url)

    @app.task
    def spend(ctx: Context) -> int:
        ctx.cost("0.01")
        return 1

    def emit(event, **_):
        assert event != "job.spent"

    with app.worker(emit=emit, grace=0):
        assert spend.enqueue().result(WAIT_SECONDS) == 1
    app.close()


def test_thread_survives_an_error_after_its_run_has_ended(sandbox):
    app = App(sandbox.url)
    has_begun = Event()
    has_timed_out = Event()

    @app.task(timeout="1h")
    def late() -> None:
        has_begun.set()
        has_timed_out.wait(WAIT_SECONDS)

    def emit(event, **_):
        assert event != "job.late"

    with app.worker(emit=emit, slots=1, grace=0, cancel_grace="1h") as worker:
        late.enqueue()
        assert has_begun.wait(WAIT_SECONDS)
        expire_timeouts(worker)
        has_timed_out.set()
        late.enqueue().result(WAIT_SECONDS)
    app.close()
