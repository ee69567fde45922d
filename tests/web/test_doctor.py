"""Test the `doctor` diagnostics in the API and on the health page."""

from starlette.testclient import TestClient

from relet import App


def test_doctor_endpoint_reports_a_paused_queue_and_suggests_the_command_to_resume_it(app: App, open_site: TestClient):
    with app._shared_store.use() as store:
        store.pause_queue("mail", "ann", "", None)
        store.pause_queue("sms", "ann", "login with password=hunter2 fails", None)
    app.task(name="one", queue="mail")(print).enqueue()
    report = open_site.get("/api/v1/doctor").json()
    assert not report["healthy"]
    (told,) = [finding for finding in report["findings"] if finding["level"] == "bad"]
    assert (told["check"], told["next"]) == ("queues", "relet queues resume mail")
    assert {"python", "store", "schema", "clock", "timeouts"} <= {finding["check"] for finding in report["findings"]}
    page = open_site.get("/admin/workers/health").text
    assert "relet queues resume mail" in page
    assert "hunter2" not in page
