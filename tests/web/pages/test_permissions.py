"""The dashboard checks roles and scopes as the API does, also in downloads, panels and cached pages."""

import re
from collections.abc import Callable

import pytest
from starlette.testclient import TestClient

from relet import App, Limit
from relet.maintain.declarations import declare
from relet.web.pages.routes import ALL_PAGES
from tests.app.work import work_off
from tests.store.helpers import Worker

BASE = "/admin/workers"
Bearer = Callable[..., dict[str, str]]


@pytest.fixture
def dead_job(app: App) -> str:
    job = app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    return str(job.id)


def test_every_page_returns_403_for_a_token_that_lacks_the_required_scope(closed_site: TestClient, bearer: Bearer):
    headers = bearer("admin", scopes=["nothing.*"])
    for page in ALL_PAGES:
        path = re.sub(r"\{.*?\}", "unknown", page.path)
        assert closed_site.get(BASE + path, headers=headers).status_code == 403, page.name


def test_downloading_job_data_requires_a_token_with_the_right_scope(
    closed_site: TestClient, bearer: Bearer, dead_job: str
):
    for path, scope in (
        (f"/jobs/{dead_job}/args", "jobs.show"),
        (f"/jobs/{dead_job}/result", "jobs.show"),
        (f"/jobs/{dead_job}/attempts/1", "jobs.show"),
        ("/dead/export", "dead.list"),
        ("/export/jobs.csv", "jobs.list"),
        ("/export/tasks.csv", "tasks.stats"),
    ):
        statuses = [
            closed_site.get(BASE + path, headers=bearer("admin", scopes=[granted])).status_code
            for granted in (scope, "queues.*")
        ]
        assert statuses == [200, 403], path


def test_cached_queue_page_does_not_reveal_jobs_to_a_token_that_may_only_see_queues(
    app: App, closed_site: TestClient, bearer: Bearer, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.web.request_pool.MIN_TTL_US", 10**9)
    job_id = str(app.enqueue_by_name("mail.send", {"to": "ann"}).id)
    full, queues_only = bearer("viewer"), bearer("viewer", scopes=["queues.*"])
    assert job_id in closed_site.get(f"{BASE}/queues/email", headers=full).text
    page = closed_site.get(f"{BASE}/queues/email", headers=queues_only)
    assert (page.status_code, job_id in page.text) == (200, False)


def test_page_cache_does_not_leak_webhook_deliveries_to_the_viewer_role(
    app: App, closed_site: TestClient, bearer: Bearer, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.web.request_pool.MIN_TTL_US", 10**9)
    app.webhooks.add("https://hooks.invalid/in", ["job.cancelled"], name="billing-receiver")
    job = app.enqueue_by_name("mail.send", {"to": "ann"})
    job.cancel()
    with app._shared_store.use() as store:  # No worker runs, so the message is never sent.
        assert store.create_deliveries(lambda count: [app.ids.job() for _ in range(count)], 10) == 1
    operator, viewer = bearer("operator"), bearer("viewer")
    assert "billing-receiver" in closed_site.get(f"{BASE}/jobs/{job.id}", headers=operator).text
    page = closed_site.get(f"{BASE}/jobs/{job.id}", headers=viewer)
    assert (page.status_code, "billing-receiver" in page.text) == (200, False)


def test_confirmation_page_returns_403_for_a_token_that_may_not_perform_the_action(
    closed_site: TestClient, bearer: Bearer, dead_job: str
):
    statuses = [
        closed_site.post(f"{BASE}/do/jobs.cancel", data={"id": dead_job}, headers=headers).status_code
        for headers in (bearer("viewer"), bearer("admin", scopes=["jobs.list", "jobs.show"]))
    ]
    assert statuses == [403, 403]


def test_audit_page_lists_tokens_only_with_the_scope_for_tokens(closed_site: TestClient, bearer: Bearer):
    bearer(name="billing-robot")
    for scopes, is_shown in ((["audit.list", "tokens.list"], True), (["audit.list"], False)):
        page = closed_site.get(f"{BASE}/audit?who=nobody", headers=bearer("admin", scopes=scopes))
        assert (page.status_code, "billing-robot" in page.text) == (200, is_shown)


def test_batch_and_worker_pages_hide_arguments_without_permission_to_list_jobs(
    app: App, closed_site: TestClient, bearer: Bearer
):
    with app.batch("import") as batch:
        batch.add_many([app.tasks["mail.send"].call(to="zelda")])
    with app._shared_store.use() as store:
        Worker(store, "mailer", tasks=["mail.send"], queues=["email"]).take()
    for path in (f"/batches/{batch.id}", "/workers", "/workers/mailer"):
        for extra in (["jobs.list"], []):
            page = closed_site.get(BASE + path, headers=bearer(scopes=["batches.*", "workers.*", "leases.*", *extra]))
            assert (page.status_code, "zelda" in page.text) == (200, bool(extra)), path


@pytest.mark.slow
def test_token_needs_only_one_matching_scope_to_open_a_page(closed_site: TestClient, bearer: Bearer, dead_job: str):
    for path, scope in (
        ("/workers", "workers.list"),
        ("/limits", "limits.list"),
        ("/costs", "costs.sum"),
        ("/routines", "routines.list"),
        (f"/jobs/{dead_job}", "jobs.show"),
    ):
        page = closed_site.get(BASE + path, headers=bearer(scopes=[scope]))
        assert (page.status_code, "scope" in re.sub("<[^>]*>", "", page.text)) == (200, False), path


@pytest.mark.slow
@pytest.mark.parametrize("extra", [[], ["leases.list"]])
def test_every_page_opens_for_a_token_with_the_required_permission(
    app: App, closed_site: TestClient, bearer: Bearer, dead_job: str, extra: list[str]
):
    app.webhooks.add("https://hooks.invalid/in", ["job.cancelled"])
    app.enqueue_by_name("mail.send", {"to": "bob"})
    action = app.bulk.start("cancel", state="ready")
    app.schedules.upsert("nightly", app.tasks["mail.send"].call(to="ann"), every="1d")
    app.task(name="sync", limits=[Limit("crm", concurrency=1)])(print).enqueue()
    with app.batch("import") as batch:
        batch.add(app.tasks["mail.send"].call(to="ann"))
    with app._shared_store.use() as store:  # No real worker runs, so the webhook's message is never sent.
        declare(store, app, app.settings)
        store.create_deliveries(app.ids.jobs, 10)
        Worker(store, "mailer", tasks=["mail.send"], queues=["email"]).take()
    subjects = {
        "job": app.jobs.list(state="running")[0].id,
        "compare": dead_job,
        "batch": batch.id,
        "line": "acme",
        "queue": "email",
        "worker": "mailer",
        "routine": "tick",
        "schedule": "nightly",
        "action": action.id,
        "limit": "crm",
        "delivery": app.webhooks.deliveries()[0].id,
    }
    failed = {}
    for page in ALL_PAGES:
        path = re.sub(r"\{.*?\}", str(subjects.get(page.name)), page.path)
        response = closed_site.get(BASE + path, headers=bearer("admin", scopes=[page.required_operation, *extra]))
        if response.status_code != 200:
            failed[page.name] = response.status_code
    assert failed == {}


def test_short_job_id_is_expanded_only_for_a_token_that_may_list_jobs(
    closed_site: TestClient, bearer: Bearer, dead_job: str
):
    for scope, is_expanded in (("jobs.*", True), ("jobs.show", False)):
        page = closed_site.get(f"{BASE}/jobs/{dead_job[-8:]}", headers=bearer(scopes=[scope]))
        assert page.url.path.endswith(dead_job) is is_expanded


@pytest.mark.parametrize(
    ("field", "scope", "value"),
    [("worker", "workers.list", "mailer"), ("tenant", "customers.list", "gold"), ("", "tasks.list", "args.to:")],
)
def test_search_bar_suggests_only_what_the_token_may_read(
    app: App, closed_site: TestClient, bearer: Bearer, field: str, scope: str, value: str
):
    app.enqueue_by_name("mail.send", {"to": "ann"}, fair_by="gold")
    with app._shared_store.use() as store:
        Worker(store, "mailer")
    for extra in ([scope], []):
        response = closed_site.get(f"{BASE}/completions?field={field}", headers=bearer(scopes=["jobs.list", *extra]))
        assert (response.status_code, value in response.json()) == (200, bool(extra))


def test_search_bar_does_not_suggest_secret_arguments(app: App, open_site: TestClient):
    @app.task
    def log_in(user: str, password: str) -> None: ...

    log_in.enqueue("ann", "hunter2")
    assert open_site.get(f"{BASE}/completions?field=args.user").json() == ["ann"]
    assert open_site.get(f"{BASE}/completions?field=args.password").json() == []


@pytest.mark.usefixtures("dead_job")
@pytest.mark.parametrize("extra", [[], ["status.show"], ["health.doctor"]])
def test_health_page_lists_problems_only_for_a_token_that_may_read_them(
    closed_site: TestClient, bearer: Bearer, extra: list[str]
):
    page = closed_site.get(f"{BASE}/health", headers=bearer("admin", scopes=["health.show", *extra])).text

    assert ("card problems" in page, "All is well" in page) == (bool(extra), False)
