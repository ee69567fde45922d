"""Test that `expires` and `deadline` end the jobs that no worker may take."""

import pytest

from relet import App, Flow
from relet.errors import JobCancelled, JobFailed
from relet.job.job import Options
from relet.job.lateness import LATE_BATCH, StartLimits
from relet.maintain import late_jobs
from relet.testing import relet_test
from tests.store.helpers import Worker, new, news, put
from tests.support.units import DAY, SECOND

GONE = ("host=gone",)
EXPIRES = Options(expires_us=SECOND)


def search(rig, limits=StartLimits()):  # noqa: B008  it is immutable
    """Run the maintenance task of a new worker until it has searched every lane. Return the ids of the ended jobs."""
    worker = Worker(rig.store, lease_us=DAY)
    ended = []
    task = late_jobs.EndStuckJobs({"t": limits}, lambda: worker.id, ended.extend, rig.work, rig.clock)
    while task.run(rig.store) is not None:
        pass
    return {settle.job_id for settle in ended}


def test_only_late_jobs_of_known_tasks_end(rig):
    expired, overdue, *_ = put(
        rig.store,
        new(needs=GONE, options=EXPIRES),
        new(needs=GONE, options=Options(deadline_us=SECOND)),
        new(needs=GONE),
        new(needs=GONE, options=Options(expires_us=DAY)),
        new(task="unknown", options=EXPIRES),
        new(options=EXPIRES),  # A claim will find this one.
    )
    rig.advance(2 * SECOND)
    assert search(rig) == {expired, overdue}
    assert [rig.store.insights.job(job_id).state for job_id in (expired, overdue)] == ["cancelled", "dead"]


def test_limit_of_the_task_applies(rig):
    job_ids = put(rig.store, new(needs=GONE))
    rig.advance(2 * SECOND)
    assert search(rig, StartLimits(expires_us=SECOND)) == set(job_ids)


def test_paused_queue_is_left_alone(rig):
    put(rig.store, new(needs=GONE, options=EXPIRES))
    rig.store.pause_queue("default", "ann", "", None)
    rig.advance(2 * SECOND)
    assert search(rig) == set()


def test_search_passes_jobs_without_limits_in_every_lane(rig, monkeypatch):
    monkeypatch.setattr(late_jobs, "SEARCH_PAGE", 3)
    put(rig.store, *news(7, needs=GONE))
    late = put(rig.store, *(new(needs=GONE, options=EXPIRES, priority=priority) for priority in (1, 1, 2)))
    rig.advance(2 * SECOND)
    assert search(rig) == set(late)


@pytest.mark.slow
def test_many_late_jobs_end_in_batches(rig):
    late = put(rig.store, *news(2 * LATE_BATCH + 1, needs=GONE, options=EXPIRES))
    rig.advance(2 * SECOND)
    assert search(rig) == set(late)


def test_lane_that_another_worker_serves_is_not_searched(rig):
    put(rig.store, *news(3, needs=GONE))
    own = Worker(rig.store, lease_us=DAY)
    assert len(rig.store.stuck_lanes(own.id)) == 1
    Worker(rig.store, "other", lease_us=DAY, offers=GONE)
    assert rig.store.stuck_lanes(own.id) == []


def declare_video(app):
    @app.task(name="convert")
    def convert() -> None: ...

    @app.task(name="video")
    def video(flow: Flow, options: dict) -> str:
        try:
            flow.run(convert.options(**options).call())
        except (JobCancelled, JobFailed) as error:
            return type(error).__name__
        return "converted"

    return video


def test_harness_lets_flow_fall_back_when_host_is_gone():
    app = App()
    video = declare_video(app)
    with relet_test(app) as t:
        jobs = [video.enqueue({"requires": {"host": "gone"}, limit: "1h"}) for limit in ("expires", "deadline")]
        t.run_until_idle()
        t.advance("2h")
        t.run_until_idle()
        assert [job.result(0) for job in jobs] == ["JobCancelled", "JobFailed"]


@pytest.mark.slow
def test_worker_ends_job_of_queue_that_it_does_not_serve(tmp_path, monkeypatch):
    monkeypatch.setattr(late_jobs.EndStuckJobs, "every_us", SECOND // 10)
    app = App(f"sqlite:///{tmp_path}/jobs.db")
    video = declare_video(app)
    with app, app.worker(queues=["default"]):
        assert video.enqueue({"queue": "host-gone", "expires": "100ms"}).result(30) == "JobCancelled"
