"""Test queue uptime (the share of time with an available worker) in the API and on the health page."""

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.support.waiting import until
from tests.support.worker_steps import record_health


def test_uptime_report_flags_a_queue_that_has_no_worker(app: App, open_site: TestClient) -> None:
    assert open_site.get("/api/v1/uptime").json() == {"objective": 99.9, "queues": [], "together": None}
    app.task(name="one", queue="mail")(print).enqueue()
    record_health(app)
    found = open_site.get("/api/v1/uptime", params={"objective": 99.5}).json()
    assert found["objective"] == 99.5
    (queue,) = found["queues"]
    assert (queue["name"], queue["served"], queue["because"]) == ("mail", False, "no worker serves this queue")
    assert queue["month"]["left_seconds"] <= 3.6 * 3600
    assert open_site.get("/api/v1/uptime", params={"objective": 100}).status_code == 400
    page = open_site.get("/admin/workers/health").text
    assert "no worker serves this queue" in page
    assert app.uptime()[0].name == "mail"


@pytest.mark.slow
def test_health_page_and_api_report_same_uptime_and_start_time(app: App, open_site: TestClient) -> None:
    app.task(name="one", queue="mail")(print).enqueue()
    with app.worker(), app._shared_store.use() as store:
        until(lambda: store.insights.watched_queues(0)[1])
    health, uptime = (open_site.get(f"/api/v1/{name}").json() for name in ("health", "uptime"))
    assert (health["uptime_day"], uptime["together"]["day"]["part"], app.health().uptime_day) == (1.0, 1.0, 1.0)
    assert health["uptime_since"] == uptime["queues"][0]["day"]["since"]
    said = f"100 % of the time since {health['uptime_since'][11:16]} UTC"
    assert said in open_site.get("/admin/workers/health").text
