"""Test that a JSON number keeps its digits on each way from HTTP or the dashboard to a task."""

import re
from collections.abc import Iterator
from decimal import Decimal
from html import unescape
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, Flow, Reject
from tests.app.work import work_off
from tests.web.pages.test_pages import BASE, submit_form

LONG = "12345678901234567.89"
ODD = 2**53 + 1


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as app:

        @app.task(name="pay")
        def pay(amount: Decimal, rate: float = 0, refuse: bool = False) -> str:
            if refuse:
                raise Reject("refused")
            return str(amount)

        @app.task(name="approve")
        def approve(flow: Flow) -> str:
            return str(flow.wait_for("price", Decimal))

        @app.task(name="quote", executor="remote")
        def quote() -> Decimal: ...

        yield app


def post(site: TestClient, path: str, body: str, status: int | None = None, **headers: str) -> Any:
    answer = site.post(f"/api/v1{path}", content=body, headers={"content-type": "application/json", **headers})
    assert answer.status_code == status if status else answer.is_success, answer.text
    return answer.json()


def stored_args(app: App, job_id: str) -> str:
    with app._shared_store.use() as store:
        return store.insights.job(app.job(job_id).id.bytes).args


def test_enqueued_number_keeps_its_digits_beside_other_numbers(app: App, open_site: TestClient):
    body = f'{{"task": "pay", "timeout": 30.50, "args": {{"amount": {LONG}, "rate": {LONG}}}}}'
    first, repeated = (post(open_site, "/jobs", body, **{"idempotency-key": "k"})["id"] for _ in range(2))
    work_off(app)
    assert (app.job(first).result(0), repeated) == (LONG, first)


def test_integer_that_a_float_would_round_is_refused(app: App, open_site: TestClient):
    problem = post(open_site, "/jobs", f'{{"task": "pay", "args": {{"amount": 1, "rate": {ODD}}}}}', 422)
    assert "would be rounded" in problem["detail"]
    assert app.jobs.list() == []


def test_patched_number_keeps_its_digits(app: App, open_site: TestClient):
    job = app.tasks["pay"].enqueue(Decimal(1), refuse=True)
    work_off(app)
    post(open_site, f"/dead/{job.id}/retry", f'{{"patch": {{"amount": {LONG}, "refuse": false}}}}')
    work_off(app)
    assert job.result(0) == LONG


def test_event_keeps_its_digits(app: App, open_site: TestClient):
    job = app.tasks["approve"].enqueue()
    post(open_site, "/events/price", f'{{"value": {LONG}}}')
    work_off(app)
    assert job.result(0) == LONG


def test_remote_result_keeps_its_digits(app: App, open_site: TestClient):
    job = app.tasks["quote"].enqueue()
    session = "/turns/" + post(open_site, "/turns", '{"worker": "w", "tasks": ["quote"], "lease": 60.00}')["session"]
    post(open_site, session, '{"take": 1, "holding": []}')
    note = f'{{"job": "{job.id}", "claim": 1, "n": 0, "percent": 50.00, "usage": {{"value": 1.50}}}}'
    post(open_site, session, f'{{"say": [{note}], "done": [{{"job": "{job.id}", "claim": 1, "result": {LONG}}}]}}')
    assert job.result(0) == Decimal(LONG)


def test_copy_of_a_job_without_code_keeps_the_digits_that_were_not_edited(app: App, open_site: TestClient):
    args = f'{{"order":{{"total":{LONG},"n":1}},"fee":{LONG},"tax":{LONG}}}'
    job_id = post(open_site, "/jobs", f'{{"task": "elsewhere", "by_name": true, "args": {args}}}')["id"]
    app.jobs.cancel(job_id)
    shown = unescape(re.findall(r'name="shown" value="([^"]*)"', open_site.get(f"{BASE}/jobs/{job_id}").text)[0])
    edited = shown.replace('"n": 1', '"n": 2').replace(f'"fee": {LONG}', f'"fee": {LONG}1')
    page = submit_form(open_site, "jobs.run-again", id=job_id, shown=shown, edited=edited)
    expected = args.replace('"n":1', '"n":2').replace(f'"fee":{LONG}', f'"fee":{LONG}1')
    assert stored_args(app, page.url.path.rpartition("/")[2]) == expected
