"""Test that waiting for the result of a triggered or retried job does not hang."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from relet import App, Reject
from relet.errors import JobFailed, UsageError
from tests.support.units import HOUR
from tests.support.waiting import until


def test_inline_mode_also_runs_jobs_that_are_triggered_or_retried_manually() -> None:
    app = App("sqlite:///:memory:")

    @app.task
    def fussy(n: int) -> int:
        if n < 0:
            raise Reject("negative")
        return n

    with app.inline():
        schedule = app.schedules.upsert("yearly", fussy.call(7), cron="0 3 1 1 *")
        assert app.job(schedule.trigger()).result(0) == 7
        job = fussy.enqueue(-1)
        app.dead.retry(job.id, patch={"n": 1})
        assert job.result(0) == 1


@pytest.mark.slow
def test_waiting_for_a_job_inside_the_transaction_that_queued_it_raises_an_error(app: App) -> None:
    @app.task
    def hopeless() -> None:
        raise Reject("no")

    dead = hopeless.enqueue()
    with app.worker(), pytest.raises(JobFailed):
        dead.result(10)
    schedule = app.schedules.upsert("yearly", hopeless.call(), cron="0 3 1 1 *")

    with app.transaction():
        app.dead.retry(dead.id)
        for job in (dead, app.job(schedule.trigger())):
            with pytest.raises(UsageError, match="this code has a transaction open"):
                job.result(1)


def test_callers_waiting_for_results_are_woken_without_polling_individually(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.app.handles.REREAD_INTERVAL_US", HOUR)

    @app.task
    def double(n: int) -> int:
        return 2 * n

    with ThreadPoolExecutor() as callers:
        results = [
            callers.submit(double.enqueue(1).result, 50),
            callers.submit(asyncio.run, double.enqueue(2).aresult(50)),
        ]
        until(lambda: len(app._shared_store.end_watcher._waits) == 2)
        with app.worker():
            assert [result.result(30) for result in results] == [2, 4]
