"""Test which jobs the filters and arguments of `app.jobs` and `app.dead` select."""

import pytest

from relet import App, Job, Reject, State
from relet.errors import UsageError
from tests.app.work import work_off


@pytest.fixture
def dead(app: App) -> list[Job]:
    """Return two dead jobs with different causes, oldest first."""

    @app.task(name="pay")
    def pay(error: str) -> None:
        raise Reject(error)

    jobs = [pay.enqueue("card declined"), pay.enqueue("unknown currency")]
    work_off(app)
    return jobs


@pytest.mark.parametrize("filters", [{"queue": "default"}, {"all": True}])
def test_cancel_rejects_a_job_id_combined_with_filters(app: App, filters: dict) -> None:
    job, other = app.enqueue_by_name("send", {}), app.enqueue_by_name("send", {})
    for which in (job, str(job.id), [job.id], []):
        with pytest.raises(UsageError, match="both jobs and filters"):
            app.jobs.cancel(which, **filters)
    assert job.state is other.state is State.READY


def test_cancel_rejects_a_malformed_job_id_and_cancels_nothing(app: App) -> None:
    job = app.enqueue_by_name("send", {})
    with pytest.raises(UsageError, match="not a job id"):
        app.jobs.cancel("order-7", reason="duplicate", queue="default")
    assert job.state is State.READY


def test_dead_letters_are_filtered_by_cause(app: App, dead: list[Job]) -> None:
    found = [[job.id for job in app.dead.list(cause=cause.key)] for cause in app.dead.causes()]
    assert sorted(found) == [[job.id] for job in dead]


@pytest.mark.parametrize(("limit", "count"), [(0, 0), (1, 1), (1_000_000, 2)])
def test_page_of_dead_letters_accepts_any_size(app: App, dead: list[Job], limit: int, count: int) -> None:
    assert len(app.dead.list(limit=limit)) == count


def test_empty_filter_lists_every_dead_letter(app: App, dead: list[Job]) -> None:
    assert [job.id for job in app.dead.list(queue="", task="", cause="")] == [job.id for job in reversed(dead)]
