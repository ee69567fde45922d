"""Test that pages and exports list the selected records and no others."""

import csv
import io

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.web.pages import exports
from tests.app.work import work_off
from tests.store.helpers import Worker
from tests.web.pages.test_pages import API, BASE


def shown(site: TestClient, path: str, *candidates: object) -> list[object]:
    """Return the candidates that appear on the page."""
    page = site.get(BASE + path)
    assert page.status_code == 200
    return [candidate for candidate in candidates if str(candidate) in page.text]


@pytest.mark.parametrize(("max_rows", "count", "filename"), [(10, 5, "jobs.csv"), (4, 4, "jobs-first-4.csv")])
def test_csv_export_stops_at_the_row_limit_and_says_so_in_its_filename(
    app: App, open_site: TestClient, monkeypatch: pytest.MonkeyPatch, max_rows: int, count: int, filename: str
):
    monkeypatch.setattr(exports, "PAGE", 2)
    monkeypatch.setattr(exports, "MAX_ROWS", max_rows)
    app.enqueue_by_name("mail.send", {"to": "ann"}, queue="other")
    ids = [str(app.enqueue_by_name("mail.send", {"to": "ann"}).id) for _ in range(5)]
    response = open_site.get(f"{BASE}/export/jobs.csv?queue=email")
    rows = csv.DictReader(io.StringIO(response.content.decode("utf-8-sig")))
    assert [row["id"] for row in rows] == ids[::-1][:count]
    assert filename in response.headers["content-disposition"]


def test_dead_letter_page_separates_resolved_from_open_letters(app: App, open_site: TestClient):
    ids = [app.enqueue_by_name("mail.send", {"to": "bad"}).id for _ in range(2)]
    work_off(app)
    app.dead.resolve(ids[0], by="ann")
    assert shown(open_site, "/dead?view=resolved", *ids) == ids[:1]
    assert shown(open_site, "/dead?view=open", *ids) == ids[1:]


def test_dead_letter_page_of_one_cause_leaves_out_other_causes(app: App, open_site: TestClient):
    @app.task(retry=1)
    def pay() -> None:
        raise OSError("card declined")

    pay.enqueue()
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    keys = {cause.task: cause.key for cause in app.dead.causes()}
    errors = {pay.name: "card declined", "mail.send": "no mailbox"}
    for task, error in errors.items():
        assert shown(open_site, f"/dead?cause={keys[task]}", *errors.values()) == [error]


@pytest.mark.slow
def test_batch_pages_filter_by_label_and_by_job_state(app: App, open_site: TestClient):
    with app.batch("import") as batch:
        batch.add_many(app.tasks["mail.send"].call(to=to) for to in ("ann", "bad"))
    work_off(app)
    jobs = {job.state.value: job.id for job in app.jobs.list(task="mail.send")}
    with app.batch("empty") as empty:
        pass
    assert shown(open_site, "/batches?label=empty", batch.id, empty.id) == [empty.id]
    for state in ("succeeded", "dead"):
        assert shown(open_site, f"/batches/{batch.id}?state={state}", *jobs.values()) == [jobs[state]]


@pytest.mark.slow
def test_worker_page_lists_its_own_jobs_and_job_page_names_its_own_worker(app: App, open_site: TestClient):
    names = ("mailer-one", "mailer-two")
    ids = [app.enqueue_by_name("mail.send", {"to": "ann"}).id for _ in names]
    with app._shared_store.use() as store:
        for name in names:
            Worker(store, name, tasks=["mail.send"], queues=["email"]).take()
    for name, job_id in zip(names, ids, strict=True):
        assert shown(open_site, f"/workers/{name}", *ids) == [job_id]
        assert shown(open_site, f"/jobs/{job_id}", *names) == [name]


def test_audit_page_and_export_filter_by_subject(open_site: TestClient):
    for queue in ("email", "video"):
        open_site.post(f"{API}/queues/{queue}/pause", json={"reason": f"{queue} outage"})
        open_site.post(f"{API}/queues/{queue}/resume")
    for path in ("/audit", "/export/audit.csv"):
        assert shown(open_site, f"{path}?subject=email", "email outage", "video outage") == ["email outage"]


def test_traceback_download_belongs_to_the_requested_attempt(app: App, open_site: TestClient):
    errors = ["disk full", "card declined"]
    remaining = iter(errors)

    @app.task(retry=1)
    def pay() -> None:
        raise OSError(next(remaining))

    job = pay.enqueue()
    work_off(app)
    app.dead.retry(job.id)
    work_off(app)
    for attempt, error in zip(job.attempts, errors, strict=True):
        assert shown(open_site, f"/jobs/{job.id}/attempts/{attempt.claim}", *errors) == [error]


def test_search_that_excludes_a_job_id_lists_the_other_jobs(app: App, open_site: TestClient):
    excluded, other = (app.enqueue_by_name("mail.send", {"to": "ann"}).id for _ in range(2))
    page = open_site.get(f"{BASE}/jobs?q=-id:{excluded}")
    assert (page.url.path, page.text.count("<tr data-k"), str(other) in page.text) == (f"{BASE}/jobs", 1, True)
