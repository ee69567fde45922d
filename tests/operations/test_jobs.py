"""Every interface shows the same job details, and an operation changes only the jobs that the user confirmed."""

from __future__ import annotations

import json
from collections.abc import Callable
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import pytest
from starlette.testclient import TestClient

from relet import App, Context
from relet.cli import main
from relet.errors import NotFound, Refused, UsageError
from relet.web.site import make_site
from tests.app.work import work_off


@pytest.fixture
def app(shared_url: str) -> Any:
    with App(shared_url) as app:
        yield app


def asked(app: App, path: str) -> Any:
    """Send a GET request to the HTTP API and return the JSON response."""
    with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
        return client.get(f"/api/v1{path}").json()


def printed(app: App, capsys: pytest.CaptureFixture[str], *argv: str) -> Any:
    """Run a command and return its JSON output."""
    capsys.readouterr()
    assert main([*argv, "--json", "--quiet", "--url", app.url]) == 0
    return json.loads(capsys.readouterr().out)


@pytest.mark.slow
def test_python_api_cli_and_http_api_show_the_same_job_details(app: App, capsys: pytest.CaptureFixture[str]) -> None:
    @app.task(name="spend", queue="ai")
    def spend(ctx: Context, password: str) -> dict[str, int]:
        ctx.usage(tokens=Decimal("0.00000001"))
        ctx.progress(50, "half")
        return {"made": len(password)}

    job = spend.options(tags={"customer": "ada"}).enqueue("hunter2")
    work_off(app)
    info = job.info()
    found = printed(app, capsys, "jobs", "show", str(job.id))
    assert found == asked(app, f"/jobs/{job.id}")
    assert printed(app, capsys, "jobs", "ls")["jobs"] == [found["job"]] == asked(app, "/jobs")["jobs"]
    assert (info.tags, found["job"]["tags"]) == ({"customer": "ada"}, {"customer": "ada"})
    assert (info.result, found["job"]["result"]) == ({"made": 7}, {"made": 7})
    assert (info.args["password"], found["job"]["args"]) == ("hunter2", {"password": "[redacted]"})
    assert (job.usage[0].amount, found["usage"][0]["amount"]) == (Decimal("1E-8"), "0.00000001")
    assert main(["jobs", "show", str(job.id), "--url", app.url]) == 0
    assert "customer=ada" in capsys.readouterr().out


@pytest.mark.slow
def test_job_page_shows_tags(app: App) -> None:
    job = app.enqueue_by_name("send", {}, tags={"customer": "ada"})
    with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
        assert "customer=ada" in client.get(f"/admin/workers/jobs/{job.id}").text


def test_cancel_accepts_a_job_id_as_a_string_and_rejects_a_string_that_is_not_an_id(app: App) -> None:
    meant, other = app.enqueue_many([app.task(name="noop")(lambda: None).call()] * 2)
    for slip in ("wrong month", ""):
        with pytest.raises(UsageError, match="not a job id"):
            app.jobs.cancel(slip)
    assert app.jobs.cancel([]) == 0
    assert app.jobs.cancel(str(meant.id)) == 1
    assert (meant.state, other.state) == ("cancelled", "ready")


@pytest.mark.slow
def test_the_python_api_can_cancel_more_than_500_jobs_by_id_in_one_call(app: App) -> None:
    made = app.enqueue_many([app.task(name="noop")(lambda: None).call()] * 501)
    assert app.jobs.cancel(made, dry_run=True) == 501
    with pytest.raises(NotFound, match="Nothing was cancelled"):
        app.jobs.cancel([*made, uuid4()])
    assert app.jobs.cancel(made) == 501
    assert app.jobs.cancel(made) == 0
    assert [job.id for job in app.jobs.list(limit=501)] == [job.id for job in reversed(made)]


def test_a_cancel_request_with_both_job_ids_and_a_filter_is_rejected(app: App) -> None:
    job = app.enqueue_by_name("send", {}, queue="mail")
    with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
        both = client.post("/api/v1/jobs/cancel", json={"ids": [str(job.id)], "queue": "other"})
        gone = client.post("/api/v1/jobs/cancel", json={"ids": [str(uuid4())]}).json()
    assert (both.status_code, job.state) == (400, "ready")
    assert (gone["done"], gone["refused"][0]["why"]) == (0, "there is no such job")


def test_running_a_job_again_enqueues_a_copy_whose_arguments_can_be_changed(app: App) -> None:
    @app.task(name="double")
    def double(n: int) -> int:
        return 2 * n

    first = double.enqueue(1)
    again = app.jobs.again(first.id, patch={"n": 4})
    work_off(app)
    assert (first.result(0), again.result(0)) == (2, 8)
    with pytest.raises(UsageError):
        app.jobs.again(first.id, patch={"n": "x"})
    assert main(["jobs", "again", str(first.id), "--url", app.url]) == 0
    assert app.jobs.list()[0].args == {"n": 1}


@pytest.mark.parametrize(
    "change",
    [lambda app, job_id: app.jobs.release(job_id), lambda app, job_id: app.jobs.delete(job_id)],
)
def test_the_error_for_a_refused_job_operation_names_the_current_state_of_the_job(
    app: App, change: Callable[[App, UUID], None]
) -> None:
    job = app.enqueue_by_name("send", {})
    with pytest.raises(Refused, match=f"Job {job.id} was .* it is ready"):
        change(app, job.id)


def test_long_cancel_reason_is_kept(app: App) -> None:
    job = app.enqueue_by_name("send", {})
    assert job.cancel("x" * 10_000 + "\0")
    assert len(job.info().error or "") >= 10_000


def test_bulk_methods_of_the_python_api_change_every_job_that_matches_the_filter(shared_url: str) -> None:
    with App(shared_url) as app:
        for queue in ("mail", "mail", "other"):
            app.enqueue_by_name("send", {}, queue=queue)
        assert app.jobs.prioritize_all("high", queue="mail", dry_run=True) == 2
        assert app.jobs.prioritize_all("high", queue="mail") == 2
        assert app.jobs.snooze_all("1h", queue="mail") == 2
        assert {job.queue for job in app.jobs.walk(state="scheduled")} == {"mail"}
        assert app.jobs.cancel(queue="mail") == 2
        assert app.jobs.again_all(state="cancelled") == 2
        assert app.jobs.delete_all(state="cancelled") == 2
        assert (app.jobs.release_all(queue="other"), app.jobs.retry_all(queue="other")) == (0, 0)
        with pytest.raises(UsageError):
            app.jobs.delete_all()


def test_list_of_large_jobs_has_short_pages_that_leave_nothing_out(app: App):
    @app.task
    def keep(text: str) -> None: ...

    text = "x" * 100_000
    jobs = [keep.enqueue(text) for _ in range(110)]

    page = asked(app, "/jobs?limit=1000")
    assert (len(page["jobs"]), page["next"], page["back_to"]) == (50, page["jobs"][-1]["id"], None)
    assert [(job.id, job.args) for job in app.jobs.list(limit=1000)] == [(job.id, {"text": text}) for job in jobs[::-1]]
