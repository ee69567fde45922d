"""Test the HTTP API from the point of view of a client program."""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast
from uuid import UUID, uuid4

import httpx2
import pytest
from starlette.testclient import TestClient
from starlette.types import Message

from relet import App
from relet.errors import PayloadError
from relet.web.middleware import MAX_BODY_BYTES
from relet.web.site import make_site
from tests.app.work import work_off
from tests.support.waiting import until
from tests.web.conftest import ROOT, make_app
from tests.web.pages.test_permissions import BASE

API = "/api/v1"


def enqueue(site: TestClient, to: str = "ann", **more: Any) -> str:
    answer = site.post(f"{API}/jobs", json={"task": "mail.send", "args": {"to": to}, **more})
    assert answer.status_code == 201, answer.text
    return answer.json()["id"]


def execute_sql(app: App, statement: str) -> None:
    """Execute raw SQL to create a state that no store method produces."""
    with app._shared_store.use() as store, cast("Any", store)._db.write() as tx:
        tx.connection.execute(statement)


def test_api_can_enqueue_list_and_show_a_job_and_explain_why_it_is_waiting(app: App, open_site: TestClient):
    job_id = enqueue(open_site)
    assert [job["id"] for job in open_site.get(f"{API}/jobs", params={"state": "ready"}).json()["jobs"]] == [job_id]
    assert "no worker" in open_site.get(f"{API}/jobs/{job_id}/why").json()["why"][0].lower()

    assert work_off(app) == 1
    shown = open_site.get(f"{API}/jobs/{job_id}").json()
    assert (shown["job"]["state"], shown["job"]["result"]) == ("succeeded", "sent 1 to ann")
    assert [attempt["outcome"] for attempt in shown["attempts"]] == ["success"]


def test_job_pagination_has_no_gaps(open_site: TestClient):
    ids = [enqueue(open_site) for _ in range(5)]
    seen: list[str] = []
    query: dict[str, Any] = {"limit": 2}
    while True:
        page = open_site.get(f"{API}/jobs", params=query).json()
        seen += [job["id"] for job in page["jobs"]]
        if page["next"] is None:
            break
        query["before"] = page["next"]
    assert seen == ids[::-1]


def test_enqueuing_an_unknown_task_returns_404_unless_explicitly_allowed(app: App, open_site: TestClient):
    assert open_site.post(f"{API}/jobs", json={"task": "send", "args": {"to": "ann"}}).json()["task"] == "mail.send"
    refused = open_site.post(f"{API}/jobs", json={"task": "mail.sent", "args": {"to": "ann"}})
    assert refused.status_code == 404
    assert "Did you mean mail.send?" in refused.json()["detail"]
    assert len(app.jobs.list()) == 1

    elsewhere = open_site.post(f"{API}/jobs", json={"task": "mail.sent", "args": {}, "by_name": True})
    assert elsewhere.json()["task"] == "mail.sent"


def test_repeated_request_with_idempotency_key_creates_one_job(app: App, open_site: TestClient):
    body = {"task": "mail.send", "args": {"to": "ann"}}
    headers = {"Idempotency-Key": "order-7"}
    first, second = (open_site.post(f"{API}/jobs", json=body, headers=headers) for _ in range(2))
    assert (first.status_code, first.json()) == (second.status_code, second.json())
    assert len(app.jobs.list()) == 1

    other = open_site.post(f"{API}/jobs", json={**body, "args": {"to": "bob"}}, headers=headers)
    assert (other.status_code, other.json()["type"]) == (422, "urn:relet:problem:key-reused")
    assert len(app.jobs.list()) == 1


def test_repeated_request_after_lost_response_creates_one_job(app: App, open_site: TestClient):
    body = {"task": "mail.send", "args": {"to": "ann"}}
    headers = {"Idempotency-Key": "order-8"}
    first = open_site.post(f"{API}/jobs", json=body, headers=headers).json()
    table = "relet_once" if "sqlite" in app.url else "relet.once"
    execute_sql(
        app, f"update {table} set status = null"
    )  # Simulate a server that was killed before it saved the response.
    again = open_site.post(f"{API}/jobs", json=body, headers=headers).json()
    assert again["id"] == first["id"]
    assert len(app.jobs.list()) == 1


@pytest.mark.slow
def test_triggering_a_schedule_concurrently_with_the_same_idempotency_key_creates_one_job(
    app: App, open_site: TestClient
):
    open_site.put(f"{API}/schedules/report", json={"task": "mail.send", "args": {"to": "boss"}, "every": "1h"})

    def trigger(_: int) -> str:
        """Repeat the request while the server answers that the first one is still in progress."""
        asked: dict[str, Any] = {"json": {"force": True}, "headers": {"Idempotency-Key": "run-1"}}
        return until(lambda: open_site.post(f"{API}/schedules/report/trigger", **asked).json().get("job_id"))

    with ThreadPoolExecutor(4) as threads:
        (job_id,) = set(threads.map(trigger, range(4)))
    assert [str(job.id) for job in app.jobs.list()] == [job_id]


def test_enqueue_request_succeeds_even_if_its_audit_entry_cannot_be_completed(tmp_path: Path):
    """Saving the response for the idempotency key fails too."""
    with make_app(f"sqlite:///{tmp_path}/jobs.db") as app:
        for table in ("audit", "once"):  # Simulate a store that fails after the job was written.
            execute_sql(
                app, f"create trigger no_{table} before update on relet_{table} begin select raise(abort, 'away'); end"
            )
        asked: dict[str, Any] = {
            "json": {"task": "mail.send", "args": {"to": "ann"}},
            "headers": {"Idempotency-Key": "1"},
        }
        with TestClient(make_site(app, open_to_all=True).asgi, base_url=ROOT) as site:
            made = site.post(f"{API}/jobs", **asked)
        assert (made.status_code, made.json().get("id")) == (201, str(app.jobs.list()[0].id))


@pytest.mark.slow
def test_cancel_dry_run_counts_matching_jobs_without_cancelling(app: App, open_site: TestClient):
    for to in ("ann", "bob", "cid"):
        enqueue(open_site, to)
    enqueue(open_site, "dan", queue="other")
    wanted = {"queue": "email", "reason": "flood"}
    counted = open_site.post(f"{API}/jobs/cancel", json={**wanted, "dry_run": True}).json()
    assert (counted["matched"], counted["done"], len(app.jobs.list(state="ready"))) == (3, 0, 4)

    done = open_site.post(f"{API}/jobs/cancel", json=wanted).json()
    assert (done["matched"], done["done"], done["more"]) == (3, 3, False)
    assert [job.queue for job in app.jobs.list(state="ready")] == ["other"]


@pytest.mark.slow
def test_job_runs_again_with_edited_arguments(app: App, open_site: TestClient):
    job_id = enqueue(open_site, "bad")
    work_off(app)
    again = open_site.post(f"{API}/jobs/{job_id}/again", json={"patch": {"to": "good"}})
    assert again.status_code == 201
    work_off(app)
    assert app.job(again.json()["id"]).result(0) == "sent 1 to good"


def test_bulk_retry_skips_a_dead_job_whose_unique_key_is_now_used_by_another_job(app: App, open_site: TestClient):
    plain = [enqueue(open_site, "bad") for _ in range(3)]
    keyed = enqueue(open_site, "bad", unique="one")
    work_off(app)
    holder = enqueue(open_site, "good", unique="one")
    answer = open_site.post(f"{API}/dead/retry", json={"all": True}).json()
    assert (answer["matched"], answer["done"], [one["id"] for one in answer["refused"]]) == (4, 3, [keyed])
    assert holder in answer["refused"][0]["why"]
    named = [*plain, plain[0], keyed]
    cancelled = open_site.post(f"{API}/jobs/cancel", json={"ids": named}).json()
    assert (cancelled["matched"], cancelled["done"]) == (4, 3)
    assert cancelled["refused"][0]["why"] == "it has ended: dead"


@pytest.mark.slow
def test_dead_letters_are_found_resolved_retried_and_deleted(app: App, open_site: TestClient):
    first, second, third = (enqueue(open_site, "bad") for _ in range(3))
    work_off(app)
    page = open_site.get(f"{API}/dead", params={"error": "NO MAILBOX", "limit": 2}).json()
    assert (page["total"], [dead["id"] for dead in page["dead"]]) == (3, [third, second])
    assert "ValueError" in page["dead"][0]["stack"]

    assert open_site.post(f"{API}/dead/{first}/resolve", json={"note": "refunded"}).json()["did"] == "resolved"
    assert app.dead.get(first).notes == "refunded"
    assert open_site.post(f"{API}/dead/{second}/retry", json={"patch": {"to": "good"}}).json()["did"] == "retried"
    work_off(app)
    assert app.job(second).result(0) == "sent 1 to good"
    counted = open_site.post(f"{API}/dead/delete", json={"all": True, "dry_run": True}).json()
    assert counted["matched"] == 1
    assert open_site.post(f"{API}/dead/delete", json={"all": True}).json()["done"] == 1
    assert open_site.get(f"{API}/dead/{third}").status_code == 404
    assert app.dead.get(first).resolved


def test_number_of_jobs_reported_by_a_queue_purge_includes_jobs_waiting_for_dependencies(
    app: App, open_site: TestClient
):
    first = app.enqueue_by_name("mail.send", {"to": "ann"})
    app.enqueue_by_name("mail.send", {"to": "bob"}, after=[first])
    for dry_run in (True, False):
        answer = open_site.post(f"{API}/queues/email/purge", json={"dry_run": dry_run})
        assert answer.json()["purged"] == 2


def test_queue_can_be_paused_limited_purged_and_drained(open_site: TestClient):
    queue = f"{API}/queues/email"
    paused = open_site.post(f"{queue}/pause", json={"reason": "flood", "until": "1h"}).json()
    assert (paused["state"], paused["paused_by"], paused["pause_reason"]) == ("paused", "local", "flood")
    assert open_site.post(f"{queue}/resume").json()["state"] == "open"
    limited = open_site.post(f"{queue}/limit", json={"concurrency": 5, "rate": "50/min"}).json()
    assert "50/min" in limited["limit"]
    assert "50/min" in open_site.post(f"{queue}/limit", json={"concurrency": "none"}).json()["limit"]
    assert open_site.post(f"{queue}/unlimit").json()["limit"] is None
    enqueue(open_site)
    assert open_site.post(f"{queue}/purge", json={"dry_run": True}).json()["purged"] == 1
    assert open_site.post(f"{queue}/purge", json={}).json()["purged"] == 1
    assert open_site.post(f"{queue}/drain", json={"reason": "over"}).json()["state"] == "closed"
    refused = open_site.post(f"{API}/jobs", json={"task": "mail.send", "args": {"to": "ann"}})
    assert (refused.status_code, refused.json()["type"]) == (409, "urn:relet:problem:refused")


def test_schedule_is_refused_if_its_limit_of_failures_is_too_large_to_store(open_site: TestClient):
    put = {"task": "mail.send", "args": {"to": "boss"}, "every": "1h"}
    largest, larger = (
        open_site.put(f"{API}/schedules/report", json=put | {"max_consecutive_failures": n}) for n in (2**63 - 1, 2**63)
    )
    assert (largest.status_code, larger.status_code) == (200, 400)
    assert "max_consecutive_failures" in larger.json()["detail"]


def test_schedule_can_be_created_triggered_paused_and_deleted(app: App, open_site: TestClient):
    schedule = f"{API}/schedules/report"
    put = {"task": "mail.send", "args": {"to": "boss"}, "cron": "0 6 * * *", "tz": "UTC"}
    made = open_site.put(schedule, json=put).json()
    assert (made["name"], made["args"]) == ("report", {"to": "boss"})
    triggered = open_site.post(f"{schedule}/trigger").json()
    assert UUID(triggered["job_id"]) == app.jobs.list()[0].id
    assert open_site.post(f"{schedule}/pause", json={"reason": "holiday"}).json()["pause_reason"] == "holiday"
    assert open_site.post(f"{schedule}/resume").json()["pause_reason"] is None
    assert open_site.get(f"{schedule}/history").json()["firings"][0]["job_id"] == triggered["job_id"]
    assert open_site.get(f"{API}/routines/report").status_code == 404, "a schedule is not a routine"
    assert open_site.delete(schedule).status_code == 200
    assert open_site.get(schedule).status_code == 404


@pytest.mark.slow
def test_api_can_manage_shared_limits_and_circuit_breakers(app: App, open_site: TestClient):
    limit = f"{API}/limits/stripe"
    assert open_site.put(limit, json={"rate": "100/min", "concurrency": 3}).json()["concurrency"] == 3
    assert open_site.post(f"{limit}/pause", json={"until": "5m"}).json()["paused"]
    assert not open_site.post(f"{limit}/resume", json={}).json()["paused"]
    assert open_site.get(limit).json()["limit"]["rate"] == "100/min"
    assert open_site.delete(limit).status_code == 200

    with app.breaker("mailer"):
        pass
    app.breakers.flush()
    breaker = f"{API}/breakers/mailer"
    assert open_site.post(f"{breaker}/open", json={"reason": "maintenance"}).json()["state"] == "open"
    assert open_site.post(f"{breaker}/close").json()["state"] == "closed"
    assert [one["name"] for one in open_site.get(f"{API}/breakers").json()["breakers"]] == ["mailer"]


@pytest.mark.slow
def test_unchanged_response_returns_304_for_matching_etag(open_site: TestClient):
    first = open_site.get(f"{API}/jobs")
    assert open_site.get(f"{API}/jobs", headers={"If-None-Match": first.headers["etag"]}).status_code == 304
    enqueue(open_site)
    assert open_site.get(f"{API}/jobs", headers={"If-None-Match": first.headers["etag"]}).status_code == 200


def test_each_kind_of_invalid_request_returns_the_right_http_status_and_error_type(open_site: TestClient):
    missing = str(uuid4())
    cases: tuple[tuple[str, str, Any, int, str], ...] = (
        ("GET", "/jobs?limit=many", None, 400, "usage"),
        ("GET", "/jobs?state=lost", None, 400, "usage"),
        ("GET", "/jobs?colour=red", None, 400, "usage"),
        ("GET", "/jobs?limit=1&limit=2", None, 400, "usage"),
        ("GET", "/jobs?before=7", None, 400, "usage"),
        ("GET", "/jobs?since=lately", None, 400, "usage"),
        ("GET", f"/jobs/{missing}", None, 404, "not-found"),
        ("POST", "/jobs", {"task": "mail.send", "args": {"nobody": 1}}, 422, "payload"),
        ("POST", "/jobs", {"task": "mail.send", "args": {"to": "x"}, "delay": "soon"}, 400, "usage"),
        ("POST", "/jobs", {"args": {}}, 400, "usage"),
        ("POST", "/jobs", ["mail.send"], 400, "usage"),
        ("POST", f"/dead/{missing}/retry", {}, 404, "not-found"),
        ("POST", "/limits/nix/pause", {}, 404, "not-found"),
        ("POST", "/queues/email/limit", {"concurrency": "lots"}, 400, "usage"),
        ("POST", "/queues/email/pause", {"name": "other"}, 400, "usage"),
        ("PATCH", "/jobs", {}, 405, "method"),
        ("GET", "/nothing", None, 404, "not-found"),
    )
    for method, path, body, status, kind in cases:
        answer = open_site.request(method, API + path, json=body)
        assert (answer.status_code, answer.json()["type"]) == (status, f"urn:relet:problem:{kind}"), (path, answer.text)
        assert answer.headers["content-type"] == "application/problem+json"


@pytest.mark.parametrize(("excess_bytes", "status", "jobs"), [(1, 413, 0), (0, 201, 1)])
def test_body_limit_applies_to_the_sum_of_all_chunks(
    app: App, open_site: TestClient, excess_bytes: int, status: int, jobs: int
):
    body = b'{"task": "mail.send", "args": {"to": "ann"}}'.ljust(MAX_BODY_BYTES + excess_bytes)
    chunk_bytes = MAX_BODY_BYTES // 4

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(body), chunk_bytes):
            yield body[start : start + chunk_bytes]

    async def post() -> httpx2.Response:
        # `TestClient` would join the chunks, whereas this transport passes each one on by itself.
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(open_site.app), base_url=ROOT) as client:
            return await client.post(f"{API}/jobs", content=chunks(), headers={"content-type": "application/json"})

    assert asyncio.run(post()).status_code == status
    assert len(open_site.get(f"{API}/jobs").json()["jobs"]) == jobs


def test_oversized_or_non_json_body_is_rejected(open_site: TestClient):
    big = open_site.post(f"{API}/jobs", content=b"[" * (5 * 1024 * 1024), headers={"content-type": "application/json"})
    assert (big.status_code, big.json()["type"]) == (413, "urn:relet:problem:too-large")
    deep = open_site.post(f"{API}/jobs", content=b"[" * 100_000, headers={"content-type": "application/json"})
    assert deep.status_code == 400
    assert open_site.post(f"{API}/jobs", content=b"a=1").status_code == 415
    assert (
        open_site.post(f"{API}/jobs", content=b"\xff", headers={"content-type": "application/json"}).status_code == 400
    )


@pytest.mark.slow
def test_every_response_has_security_headers(open_site: TestClient):
    for path in ("/livez", f"{API}/jobs", "/nothing", f"{API}/openapi.json", "/sign-in"):
        headers = open_site.get(path).headers
        assert headers["content-security-policy"].startswith("default-src 'self'"), path
        assert "unsafe" not in headers["content-security-policy"]
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["x-frame-options"] == "DENY"


def test_secrets_in_arguments_are_redacted(app: App, open_site: TestClient):
    job_id = enqueue(open_site, to="ann")
    app.enqueue_by_name("other.task", {"password": "hunter2", "url": "https://u:hunter2@x/"}, queue="q")
    for path in ("/jobs", f"/jobs/{job_id}", "/audit"):
        assert "hunter2" not in open_site.get(API + path).text


def test_liveness_readiness_and_startup_probes_succeed(open_site: TestClient):
    for path in ("/livez", "/readyz", "/startupz"):
        assert open_site.get(path).json()["ok"], path


def test_one_invalid_id_rejects_whole_bulk_request(open_site: TestClient):
    job_id = enqueue(open_site)
    for path in ("/jobs/cancel", "/jobs/delete", "/dead/retry"):
        assert open_site.post(API + path, json={"ids": [job_id, "none"]}).status_code == 400, path
    assert open_site.get(f"{API}/jobs/{job_id}").json()["job"]["state"] == "ready"


def test_nul_character_in_input_is_rejected(open_site: TestClient):
    for answer in (
        open_site.get(f"{API}/jobs", params={"queue": "\0"}),
        open_site.get(f"{API}/dead", params={"causes": ["a", "b\0"]}),
        open_site.post(f"{API}/queues/a%00b/pause", json={}),
    ):
        assert answer.status_code == 400, answer.text


def test_malformed_form_body_returns_400_with_a_json_error(open_site: TestClient):
    answer = open_site.post("/sign-in", content=b"x", headers={"content-type": "multipart/form-data; boundary=y"})
    assert (answer.status_code, answer.headers["content-type"]) == (400, "application/problem+json")


def test_client_disconnect_during_request_is_not_logged_as_error(app: App):
    told: list[str] = []
    site = make_site(app, open_to_all=True, emit=lambda event, **_: told.append(event))

    async def receive() -> Message:
        return {"type": "http.disconnect"}

    async def send(_message: Message) -> None: ...

    headers = [(b"content-type", b"application/json")]
    scope = {"type": "http", "method": "POST", "path": f"{API}/jobs", "query_string": b"", "headers": headers}
    asyncio.run(site.asgi(scope, receive, send))
    site.pool.close()
    assert told == []


@pytest.mark.slow
def test_pending_job_can_be_postponed_made_due_now_or_given_another_priority(open_site: TestClient):
    job_id, other = enqueue(open_site), enqueue(open_site)
    path = f"{API}/jobs/{job_id}"
    assert open_site.post(f"{path}/snooze", json={"due": "2h"}).json()["did"] == "put off"
    assert open_site.get(path).json()["job"]["state"] == "scheduled"
    assert open_site.post(f"{path}/snooze", json={"due": "now"}).json()["did"] == "due now"
    assert open_site.get(path).json()["job"]["state"] == "ready"
    assert open_site.post(f"{path}/prioritize", json={"priority": "high"}).json()["done"]
    became = open_site.get(f"{API}/audit").json()["audit"][0]["became"]
    assert became == {"state": "ready", "priority": 2, "due": None}
    for due in ("yesterday", "-1h"):
        assert open_site.post(f"{path}/snooze", json={"due": due}).status_code == 400, due
    counted = open_site.post(f"{API}/jobs/snooze", json={"due": "1h", "queue": "email", "dry_run": True}).json()
    assert (counted["matched"], counted["done"]) == (2, 0)
    assert open_site.post(f"{API}/jobs/snooze", json={"due": "1h", "queue": "email"}).json()["done"] == 2
    assert open_site.post(f"{API}/jobs/snooze", json={"due": "now", "queue": "email"}).json()["done"] == 2
    open_site.post(f"{API}/jobs/{other}/cancel")
    refused = open_site.post(f"{API}/jobs/prioritize", json={"priority": 0, "ids": [job_id, other]}).json()
    assert (refused["done"], refused["refused"][0]["why"]) == (1, "it is cancelled, so it is no longer pending")


def test_field_in_both_the_query_and_the_body_is_refused(app: App, open_site: TestClient):
    response = open_site.post(f"{API}/jobs?queue=a", json={"task": "mail.send", "args": {"to": "ann"}, "queue": "b"})
    assert (response.status_code, len(app.jobs.list())) == (400, 0)


@pytest.mark.parametrize("key", ["заказ-7", "я" * 255])
def test_idempotency_key_may_be_any_printable_text_in_utf8(app: App, open_site: TestClient, key: str):
    def send(to: str):
        body = {"task": "mail.send", "args": {"to": to}}
        return open_site.post(f"{API}/jobs", json=body, headers=[(b"idempotency-key", key.encode())])

    assert [send("ann").status_code for _ in range(2)] == [201, 201]
    assert len(app.jobs.list()) == 1
    assert key in send("bob").json()["detail"]


def test_overlong_or_unprintable_idempotency_key_is_refused(app: App, open_site: TestClient):
    body = {"task": "mail.send", "args": {"to": "ann"}}
    for key in ("k" * 1000, "a\tb"):
        assert open_site.post(f"{API}/jobs", json=body, headers={"idempotency-key": key}).status_code == 400
    assert len(app.jobs.list()) == 0


def test_head_request_tells_whether_a_job_exists(open_site: TestClient):
    assert [open_site.head(f"{API}/jobs/{job}").status_code for job in (enqueue(open_site), uuid4())] == [200, 404]


def test_draining_server_is_alive_but_not_ready(app: App):
    site = make_site(app)
    with TestClient(site.asgi) as client:
        assert client.get("/readyz").status_code == 200
        site.probes.drain()
        assert [client.get(path).status_code for path in ("/livez", "/readyz")] == [200, 503]


@dataclass
class Account:
    key: str = "Zk3vQ9"


def test_defaults_of_a_task_are_not_shown(app: App, open_site: TestClient):
    @app.task(name="crm.sync")
    def sync(account: Account, key: str = "Zk3vQ9", keys: tuple[str, ...] = ("Zk3vQ9",)) -> None: ...

    for path in (f"{API}/tasks", f"{BASE}/jobs"):
        text = open_site.get(path).text
        assert "key: str = …" in text
        assert "Zk3vQ9" not in text


def test_oversized_arguments_are_refused_before_they_are_parsed(app: App, open_site: TestClient):
    app.settings = app.settings.override({"max_payload": "1K"})
    refused = open_site.post(f"{API}/jobs", json={"task": "mail.send", "args": {"to": [1.5] * 1000}})
    assert refused.status_code == 422
    assert "request's args" in refused.json()["detail"]

    padded = '{"task": "mail.send", "args": {"to":' + " " * 3000 + '"' + r"\u003c" * 900 + '"}}'
    assert open_site.post(f"{API}/jobs", content=padded, headers={"content-type": "application/json"}).is_success


@pytest.mark.parametrize("task", ["mail.send", "task.of.another.service"])
def test_tags_of_a_new_job_are_limited_by_max_payload(app: App, open_site: TestClient, task: str):
    tags = {f"tag-{number}": "x" * 50 for number in range(30)}
    stored = app.enqueue_by_name(task, {"to": "ann"}, tags=tags)

    app.settings = app.settings.override({"max_payload": "1K"})
    with pytest.raises(PayloadError, match=r"The tags of task .* and the limit is 1,024"):
        app.enqueue_by_name(task, {"to": "ann"}, tags=tags)
    refused = open_site.post(f"{API}/jobs", json={"task": "mail.send", "args": {"to": "ann"}, "tags": tags})
    assert "The tags of task" in refused.text
    assert stored.info().tags == tags


@pytest.mark.slow
def test_raised_max_payload_applies_by_name_and_over_http(app: App, open_site: TestClient):
    app.settings = app.settings.override({"max_payload": "5M"})
    arguments = {"body": "x " * 150_000}
    assert app.enqueue_by_name("other.send", arguments).created
    app.schedules.upsert_by_name("daily", "other.send", arguments, every="1d")
    enqueue(open_site, "x" * 4_500_000)
