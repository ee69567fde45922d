"""Test the run statistics of `app.figures` after real runs."""

from datetime import UTC, datetime, timedelta

import pytest

from relet import App, Retry
from relet.errors import UsageError
from tests.support.waiting import until


@pytest.fixture
def app(shared_url: str) -> App:
    app = App(shared_url)

    @app.task(name="good", queue="mail")
    def good() -> None: ...

    @app.task(name="bad", retry=Retry(1))
    def bad() -> None:
        raise ValueError

    return app


def test_run_statistics_are_reported_by_queue_task_and_time(app: App) -> None:
    began = datetime.now(UTC)
    app.enqueue_by_name("bad", {})
    jobs = [app.enqueue_by_name("good", {}) for _ in range(3)]
    with app.worker(poll="50ms"):
        for job in jobs:
            job.result("45s")
        until(lambda: sum(one.run.count for one in app.figures.totals()) == 4)
        until(lambda: len(app.figures.depths()) > 0)
    bad, good = app.figures.totals(since="10m")
    assert (bad.queue, bad.task, bad.dead, bad.failure_rate) == ("default", "bad", 1, 1.0)
    assert (good.queue, good.task, good.succeeded, good.failure_rate) == ("mail", "good", 3, 0.0)
    assert good.run.p95 is not None
    assert timedelta(0) < good.run.p95 < 2 * (datetime.now(UTC) - began), "a percentile is rounded to its bucket"
    assert [one.task for one in app.figures.totals(queue="mail")] == ["good"]
    points = app.figures.series(step="5m", task="good")
    assert sum(point.succeeded for point in points) == 3
    assert all(point.since is not None and point.since.minute % 5 == 0 for point in points)
    assert app.figures.events()["session.opened"] == 1


@pytest.mark.parametrize("step", ["90s", "0s", "90m", "1s"])
def test_time_series_of_statistics_rejects_an_unsupported_interval(app: App, step: str) -> None:
    with pytest.raises(UsageError):
        app.figures.series(step=step)


def test_worker_saves_its_event_counters_at_shutdown_even_if_it_ran_no_jobs(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Allow the final flush to finish even on a busy machine.
    monkeypatch.setattr("relet.work.worker.FLUSH_US", 300_000_000)
    with app.worker():
        pass
    assert app.figures.events()["worker.draining"] == 1
