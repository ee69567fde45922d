"""Test that a worker logs each job at low throughput, and logs summaries at high throughput."""

import logging
import re

import pytest

from relet import App, Context, State
from relet.clock import Ids, ManualClock
from relet.job.outcome import Ended
from relet.job.settlement import Settle, SettleAnswer
from relet.logs.events import EventLogger
from relet.work.activity_log import INTERVAL_US, MAX_JOBS_LOGGED, ActivityLog
from tests.support.waiting import until
from tests.work.runs.test_usage import claim_of

BUSY = "too many jobs to log each one; a summary follows every 5s"


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
def activity(clock, caplog):
    caplog.set_level(logging.INFO, "relet")
    return ActivityLog(clock, EventLogger(clock))


def run_jobs(activity, count, took_us=3000, ended=Ended.SUCCESS, to=State.SUCCEEDED, answer=SettleAnswer.ACCEPTED):
    claim = claim_of("pay")
    activity.started([claim] * count)
    settle = Settle(Ids().job(), 1, ended, to, error="not yet", task="pay", ran=("default", "pay", 0, took_us))
    activity.settled([settle] * count, [answer] * count)


def sentences(caplog):
    return [record.relet_message for record in caplog.records]


def test_each_job_is_logged_with_its_duration(activity, caplog):
    run_jobs(activity, MAX_JOBS_LOGGED)
    assert sentences(caplog) == ["pay started"] * MAX_JOBS_LOGGED + ["pay succeeded in 3ms"] * MAX_JOBS_LOGGED
    assert activity.summary_due_at is None


def test_postponed_job_is_logged_with_its_reason(activity, caplog):
    run_jobs(activity, 1, ended=Ended.SNOOZE, to=State.SCHEDULED)
    assert sentences(caplog) == ["pay started", "pay ran for 3ms and continues later: not yet"]


def test_job_is_not_logged_as_succeeded_when_the_store_rejects_its_result(activity, caplog):
    run_jobs(activity, 1, answer=SettleAnswer.FENCED)
    assert sentences(caplog) == ["pay started"]


def test_busy_worker_logs_one_summary_for_each_interval(activity, clock, caplog):
    run_jobs(activity, 1000, took_us=2000)
    run_jobs(activity, 1000, took_us=4000)
    run_jobs(activity, 5, ended=Ended.FAILURE, to=State.DEAD)
    run_jobs(activity, 2, ended=Ended.SNOOZE, to=State.SCHEDULED)
    assert activity.summary_due_at == clock.steady() + INTERVAL_US
    clock.advance(INTERVAL_US)
    activity.flush()
    assert sentences(caplog) == [
        BUSY,
        (
            "in the last 5s: 2,007 started, 2,000 succeeded (average 3ms, longest 4ms), 5 failed, "
            "2 postponed, cancelled or requeued"
        ),
    ]


def test_worker_switches_from_summaries_back_to_logging_each_job_after_a_quiet_interval(activity, clock, caplog):
    run_jobs(activity, MAX_JOBS_LOGGED + 1)
    clock.advance(INTERVAL_US)
    run_jobs(activity, 1)
    clock.advance(INTERVAL_US)
    run_jobs(activity, 1)
    assert sentences(caplog)[2:] == [
        "in the last 5s: 1 started, 1 succeeded (average 3ms, longest 3ms), 0 failed",
        "pay started",
        "pay succeeded in 3ms",
    ]


def test_no_job_events_are_emitted_when_the_log_level_is_warning(clock, caplog):
    caplog.set_level(logging.WARNING, "relet")
    events = []
    run_jobs(ActivityLog(clock, lambda event, **fields: events.append(event)), 1)
    assert events == []


def test_every_job_is_logged_individually_at_debug_level_even_on_a_busy_worker(clock, caplog):
    caplog.set_level(logging.DEBUG, "relet")
    events = []
    run_jobs(ActivityLog(clock, lambda event, **fields: events.append(event)), 100)
    assert events == ["job.started"] * 100 + ["job.succeeded"] * 100


@pytest.mark.slow
def test_worker_logs_the_start_and_the_success_of_each_job(shared_url, caplog):
    caplog.set_level(logging.INFO, "relet")
    app = App(shared_url)
    plain = app.task(name="plain")(lambda: None)

    @app.task(name="commits")
    def commits(ctx: Context) -> None:
        with ctx.transaction() as connection:
            connection.execute("select 1")

    with app, app.worker():
        for task in (plain, commits):
            task.enqueue().result("45s")
    lines = [line.partition(" in ")[0] for line in sentences(caplog) if line.startswith(("plain", "commits"))]
    assert lines == ["plain started", "plain succeeded", "commits started", "commits succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize("stays_idle", [True, False], ids=["idle", "stopped"])
def test_worker_logs_a_job_summary_when_it_goes_idle_or_stops(shared_url, caplog, monkeypatch, stays_idle):
    caplog.set_level(logging.INFO, "relet")
    monkeypatch.setattr("relet.work.activity_log.INTERVAL_US", 200_000 if stays_idle else 10**9)
    app = App(shared_url)
    task = app.task(name="plain")(lambda: None)
    app.enqueue_many(task.call() for _ in range(100))

    def successes():
        summaries = (re.search(r"(\d+) succeeded", line) for line in sentences(caplog))
        return sum(int(found[1]) for found in summaries if found)

    with app, app.worker(slots=100) as worker:
        until(lambda: worker.status().jobs_completed == 100)
        if stays_idle:
            until(lambda: any(line.startswith("in the last") for line in sentences(caplog)))
    if not stays_idle:
        assert successes() == 100


def test_final_summary_at_shutdown_is_logged_even_if_a_periodic_summary_was_just_logged(activity, clock, caplog):
    run_jobs(activity, 100)
    clock.advance(INTERVAL_US)
    run_jobs(activity, 7)
    activity.flush(final=True)
    assert [line.split(": ")[1].split(",")[0] for line in sentences(caplog)[1:]] == ["100 started", "7 started"]
