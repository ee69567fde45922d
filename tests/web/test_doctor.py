"""Test the `doctor` diagnostics in the API and on the health page."""

from starlette.testclient import TestClient

from relet import App, Limit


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


def test_doctor_names_the_tasks_that_leave_the_customer_to_a_guess():
    def sync(customer_id: int) -> None: ...

    def notes() -> list[str]:
        return [one.found for one in app.doctor().findings if one.check == "customers"]

    with App("sqlite:///:memory:") as app:
        app.task(name="undeclared")(sync)
        app.task(name="shared", customer=False)(sync)
        assert [note.rpartition(" for ")[2] for note in notes()] == ["undeclared"]
        app.task(name="declared", customer="{customer_id}")(sync)
        assert notes() == []


def test_doctor_notes_keys_that_are_built_from_a_secret(app: App):
    def sync(api_key: str, auth: dict[str, str], token: str, pin: str, page: int) -> None: ...

    def notes() -> list[tuple[str, str, str]]:
        return [(one.level, one.found, one.next) for one in app.doctor().findings if one.check == "secrets in keys"]

    app.task(name="hashed", unique="{api_key:hash}:{page}", order="{page}")(sync)
    assert notes() == []
    shop = Limit("shop", rate="1/h", per="{api_key}")
    app.task(name="sync", unique="{token}:{page}", order="{auth.user}", fair_by="{pin}", limits=[shop])(sync)
    ((level, found, advice),) = notes()
    assert level == "note"
    assert found.endswith("{token} in sync, {auth.user} in sync, {pin} in sync, {api_key} in sync")
    assert "add :hash to" in advice
