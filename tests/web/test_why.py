"""Test the explanations of why a job or schedule is not running, in the API and on pages.

Secrets in quoted reasons must be redacted.
"""

from starlette.testclient import TestClient

from relet import App
from tests.support.worker_steps import write_declarations

API = "/api/v1"


def test_job_explanation_redacts_secrets_in_the_queue_pause_reason(app: App, open_site: TestClient):
    app.queues["mail"].pause("login with password=hunter2 fails")
    job = app.task(name="one", queue="mail")(print).enqueue()
    said = open_site.get(f"{API}/jobs/{job.id}/why").json()["why"]
    assert "(login with password=[redacted] fails)" in said[0]
    assert "hunter2" not in open_site.get(f"/admin/workers/jobs/{job.id}").text


def test_why_endpoint_explains_that_a_schedule_does_not_run_because_it_is_paused(app: App, open_site: TestClient):
    assert (
        open_site.put(
            f"{API}/schedules/nightly", json={"task": "mail.send", "args": {"to": "ann"}, "every": "1d"}
        ).status_code
        == 200
    )
    open_site.post(f"{API}/schedules/nightly/pause", json={"reason": "token=abcdefgh is old"})
    found = open_site.get(f"{API}/schedules/nightly/why").json()
    assert (found["name"], found["state"]) == ("nightly", "paused")
    assert "token=[redacted]" in found["why"][0]
    assert "it does not run on schedule, but can be triggered" in open_site.get("/admin/workers/schedules/nightly").text
    assert open_site.get(f"{API}/routines/nightly/why").status_code == 404


def test_api_can_remove_tenant_weights_and_queue_limits(app: App, open_site: TestClient):
    app.task(name="one", queue="mail")(print).enqueue()
    shared = open_site.post(f"{API}/queues/mail/share", json={"tenant": "acme", "weight": 3}).json()
    assert [(one["tenant"], one["weight"]) for one in shared["shares"]] == [("acme", 3)]
    assert open_site.post(f"{API}/queues/mail/unshare", json={"tenant": "acme"}).json() == {"shares": []}
    open_site.post(f"{API}/queues/mail/limit", json={"concurrency": 3})
    app.queue("mail", concurrency=2)
    assert open_site.post(f"{API}/queues/mail/unlimit", json={}).json()["limit"] is None
    write_declarations(app)
    assert app.queues["mail"].status().concurrency is None, "the operator's override wins"
    assert open_site.post(f"{API}/queues/mail/unlimit", json={"forget": True}).json()["limit"] == "2 at once"
    assert app.queues["mail"].status().concurrency == 2
