"""Check that secrets never appear in a response.

The test puts a secret in every free-text field and then reads every endpoint and page.
"""

import re
from collections.abc import Callable
from html import escape
from typing import Any
from uuid import UUID

import pytest
from starlette.testclient import TestClient

from relet import App, Context
from relet.operations.registry import OPERATIONS
from relet.store.port.webhooks import DeliveryResult
from relet.web.pages import job
from relet.web.pages.routes import ALL_PAGES
from tests.app.work import work_off

CANARY = "kanarienvogel"
TEXT = f"login failed: password={CANARY} at https://ann:{CANARY}@example.com/"
PLURALS = {"batch": "batches", "delivery": "deliveries"}


def fill(app: App) -> dict[str, str]:
    """Put a secret in every text that users or jobs supply.

    Return the name or id of one created object for each resource type.
    """

    @app.task(name="leaky", queue="leaks", retry=1)
    def leaky(ctx: Context, api_key: str, text: str) -> dict[str, str]:
        ctx.log(TEXT, token=CANARY)
        ctx.progress(50, TEXT)
        ctx.cost("0.1", note=TEXT, password=CANARY)
        if text == "fails":
            raise ValueError(TEXT)
        return {"secret": CANARY, "text": TEXT}

    given = {"api_key": CANARY, "text": TEXT}
    with app.batch(TEXT) as batch:
        batch.add(leaky.call(**given))
    jobs = [leaky.enqueue(**given), leaky.enqueue(CANARY, "fails"), leaky.enqueue(CANARY, "fails")]
    work_off(app)
    app.dead.resolve(jobs[1].id, by=TEXT, note=TEXT)
    leaky.options(queue="shut").enqueue(**given).cancel(TEXT)
    app.queues["leaks"].pause(TEXT, by=TEXT)
    app.queues["shut"].drain(TEXT)
    leaky.enqueue(**given)
    app.schedules.upsert_by_name("nightly", "leaky", given, every="1h")
    app.schedules.upsert_by_name("weekly", "leaky", given, every="1h")
    app.schedules["nightly"].pause(TEXT)
    app.schedules["weekly"].disable(TEXT)
    app.limits["shared"].set(concurrency=1)
    app.limits["shared"].pause("7", reason=TEXT)
    app.limits["shared"].pause(reason=TEXT)
    app.breaker("calls")
    app.breakers["calls"].open(TEXT)
    app.webhooks.add("https://example.com/hook", ["job.dead"], name="ops")
    delivery = app.webhooks["ops"].test()
    app.webhooks["ops"].disable(TEXT)
    return {
        "jobs": str(jobs[0].id),
        "dead": str(jobs[2].id),
        "queues": "leaks",
        "schedules": "nightly",
        "limits": "shared",
        "breakers": "calls",
        "webhooks": "ops",
        "batches": str(batch.id),
        "deliveries": str(delivery),
    }


def readable_paths(names: dict[str, str]) -> list[str]:
    """Return the path of every query and page, for the objects with these names."""
    paths = [f"/api/v1{_filled(one.path, names.get(one.noun))}" for one in OPERATIONS if not one.changes]
    paths.append(f"/api/v1/deliveries/{names.get('deliveries', 'none')}")
    paths += [
        f"/admin/workers{_filled(one.path, names.get(PLURALS.get(one.name, f'{one.name}s')))}" for one in ALL_PAGES
    ]
    paths += [f"/admin/workers{_filled(path, names['jobs'])}" for path, _ in job.TEXTS]
    paths += ["/metrics", "/health", "/worker/stats", "/distributed/stats", "/api/admin/workers/health"]
    paths += ["/api/admin/dead-letter-queue", f"/jobs/{names['dead']}", "/api/v1/jobs/search?text=login"]
    return paths


def test_no_api_response_or_page_contains_secret(app: App, open_site: TestClient):
    answers: dict[str, Any] = {path: open_site.get(path) for path in readable_paths(fill(app))}
    assert sum(answer.status_code == 200 for answer in answers.values()) > 60
    assert not [path for path, answer in answers.items() if answer.status_code == 500]
    assert not [path for path, answer in answers.items() if CANARY in answer.text]
    assert open_site.get(f"/api/v1/jobs/search?text={CANARY}").json()["jobs"] == []


@pytest.mark.slow
def test_large_job_shows_no_secret_in_its_arguments_log_or_error(app: App, open_site: TestClient):
    @app.task(name="submit", retry=1)
    def submit(ctx: Context, form: dict[str, str], text: str) -> None:
        ctx.log("sending", form=form, text=text)
        raise ValueError(f"cannot parse {form!r} in {text} or in {form!r}")

    form = {"API Key": CANARY, "user[password]": CANARY, "config": f"host=db\napi_key={CANARY}\n"}
    job_id = str(submit.enqueue(form, "word " * 4_000).id)
    work_off(app)
    answers = {path: open_site.get(path).text for path in readable_paths({"jobs": job_id, "dead": job_id})}
    assert "host=db" in answers[f"/admin/workers/jobs/{job_id}"]
    assert [path for path, text in answers.items() if CANARY in text] == []


@pytest.mark.slow
def test_only_an_admin_sees_more_of_a_webhook_url_than_its_host(
    app: App, closed_site: TestClient, bearer: Callable[..., dict[str, str]]
):
    names = fill(app)
    target = "/in/amsel?team=1&key=drossel"
    app.webhooks.add(f"https://example.com{target}", ["job.dead"], name="chat")
    notifying = app.enqueue_by_name("mail.send", {"to": "ann"}, queue="email", notify=f"https://example.com{target}")
    delivery = UUID(str(app.webhooks["chat"].test()))
    with app._shared_store.use() as store:
        echo = DeliveryResult(1, 404, f"Cannot POST {escape(target)}", "answered 404")
        store.finish_delivery_attempt(delivery.bytes, store.begin_delivery_attempt(delivery.bytes), echo)
    paths = readable_paths(names | {"webhooks": "chat", "deliveries": str(delivery), "jobs": str(notifying.id)})

    def showing_url(role: str) -> list[str]:
        headers = bearer(role)
        return [path for path in paths if re.search("amsel|drossel", closed_site.get(path, headers=headers).text)]

    assert {"/api/v1/webhooks", "/admin/workers/webhooks", f"/admin/workers/deliveries/{delivery}"} <= set(
        showing_url("admin")
    )
    assert showing_url("operator") == []


def _filled(path: str, name: str | None) -> str:
    return path.replace("{id}", name or "none").replace("{name}", name or "none").replace("{claim}", "1")
