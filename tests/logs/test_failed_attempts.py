"""Test the records that an application's log handler receives from a real worker when an attempt fails."""

import logging
import traceback
from contextlib import suppress
from dataclasses import dataclass

import pytest

from relet import App, Flow, Retry
from relet.errors import StepFailed
from tests.contrib.programs import Folder
from tests.support.waiting import until

IN_A_CHILD = """
import logging, traceback
from contextlib import suppress
from relet import App
from relet.errors import JobFailed

app = App()

def rate_of(currency):
    return {}[currency]

@app.task(retry=1, executor="process")
def pay():
    rate_of("CHF")

class Tracker(logging.Handler):
    def emit(self, record):
        if record.exc_info:
            print("frames:", [frame.name for frame in traceback.extract_tb(record.exc_info[2])])

if __name__ == "__main__":
    logging.root.addHandler(Tracker())
    with app.worker(), suppress(JobFailed):
        pay.enqueue().result("60s")
"""


@dataclass
class Person:
    id: int


@dataclass
class Patient(Person):
    name: str


def rate_of(currency):
    return {}[currency]


def fails() -> None:
    rate_of("CHF")


async def fails_on_loop() -> None:
    rate_of("CHF")


@pytest.fixture
def app(shared_url):
    with App(shared_url) as app:
        yield app


def failures_of(app, job, caplog):
    """Run a worker until the job has ended, and return the records of its failures."""
    with app.worker():
        until(lambda: job.state.ended)
    events = ("job.failed", "job.dead", "step.failed")
    return [record for record in caplog.records if getattr(record, "relet", {}).get("event") in events]


@pytest.mark.slow
@pytest.mark.parametrize("function", [fails, fails_on_loop])
def test_each_attempt_is_logged_with_its_number_and_traceback(app, caplog, function):
    task = app.task(name="pay", retry=Retry(3, backoff=lambda failed: 0.01))(function)
    job = task.enqueue()
    first, second, last = records = failures_of(app, job, caplog)
    assert [(record.levelname, record.getMessage().partition(" claim=")[0]) for record in records] == [
        ("WARNING", f"pay failed (attempt 1 of 3), next attempt in 10ms: KeyError: 'CHF' job={job.id}"),
        ("WARNING", f"pay failed (attempt 2 of 3), next attempt in 10ms: KeyError: 'CHF' job={job.id}"),
        ("ERROR", f"pay failed (attempt 3 of 3) and went to the dead letters: KeyError: 'CHF' job={job.id}"),
    ]
    for record in records:
        assert isinstance(record.exc_info[1], KeyError)
        assert [frame.name for frame in traceback.extract_tb(record.exc_info[2])] == [function.__name__, "rate_of"]
    plain = logging.Formatter()
    assert "return {}[currency]" in plain.format(first)
    assert "return {}[currency]" in plain.format(last)
    assert plain.format(second).endswith("in rate_of (repeated traceback shortened)")


def test_log_shows_the_max_attempts_given_at_enqueue_instead_of_the_default_of_the_task(app, caplog):
    job = app.task(name="pay", retry=5)(fails).options(max_attempts=1).enqueue()
    (record,) = failures_of(app, job, caplog)
    assert "attempt 1 of 1" in record.getMessage()


@pytest.mark.slow
def test_log_record_of_a_job_that_failed_in_a_child_process_includes_the_traceback_frames(shared_url, tmp_path):
    (tmp_path / "shop.py").write_text(IN_A_CHILD)
    assert "frames: ['pay', 'rate_of']" in Folder(tmp_path, RELET_URL=shared_url).python("shop.py")


def test_failed_flow_step_is_logged_even_when_the_flow_catches_the_error(app, caplog):
    step = app.task(name="pay", retry=Retry(2, backoff=lambda failed: 0.01))(fails)

    @app.task(name="order")
    def order(flow: Flow) -> None:
        with suppress(StepFailed):
            flow.step(step.call())

    records = failures_of(app, order.enqueue(), caplog)
    assert [record.relet_message for record in records] == [
        "step fails of order failed (attempt 1 of 2), next attempt in 10ms: KeyError: 'CHF'",
        "step fails of order failed (attempt 2 of 2) and is not retried: KeyError: 'CHF'",
    ]
    assert "in rate_of" in records[0].exc_text


def test_invalid_task_result_is_saved_with_the_dead_lettered_job_but_not_written_to_the_log(app, caplog):
    @app.task
    def count() -> Person:
        return Patient(1, "Ann Example")

    job = count.enqueue()
    (record,) = failures_of(app, job, caplog)
    assert "Ann Example" in app.dead.get(job.id).stack
    assert "Ann Example" not in logging.Formatter().format(record)
