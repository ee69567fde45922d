"""Inspect and control flows through Python, the command line, the HTTP API, the event stream and the dashboard."""

import asyncio
import json
import re
import sys
from contextlib import nullcontext
from dataclasses import dataclass
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from typing import Literal

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Reject, Retry
from relet.errors import NotFound, Refused
from tests.app.work import work_off
from tests.support.commands import run_command
from tests.support.forms import asks, confirm
from tests.support.waiting import until

PAGES = "/admin/workers"


@dataclass
class Decision:
    approved: bool
    code: str = ""
    days: int | None = None
    plan: Literal["basic", "gold"] = "basic"


def declare(app: App, step: str = "pay", version: int = 1) -> App:
    @app.task(name="pay")
    def pay() -> dict[str, str]:
        return {"receipt": "<b>r1</b>", "password": "hunter2"}

    @app.task(name="refund")
    def refund(receipt: dict[str, str]) -> None: ...

    @app.task(name="page")
    def page(n: int) -> int:
        if n == 3:
            raise Reject("torn")
        return n

    @app.task(name="order", retry=1, version=version)
    def order(flow: Flow, event: str = "ok:7", bug: bool = False) -> Decision | None:
        if version > 1:
            flow.step(page.call(1))
        flow.step(pay.call(), undo=refund, name=step)
        assert not bug
        return flow.wait_for(event, Decision, timeout="7d")

    @app.task(name="book")
    def book(flow: Flow) -> None:
        flow.run_all({str(n): page.call(n) for n in range(12)})

    @app.task(name="flaky")
    def flaky(flow: Flow) -> None:
        flow.step(lambda: 1 / 0, name="divide", retry=Retry(max=2, backoff=lambda _: 3600))

    return app


@pytest.fixture
def app(shared_url):
    with declare(App(shared_url)) as made:
        yield made


@pytest.fixture
def site(app):
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        yield client


@pytest.fixture
def cli(app, capsys):
    def run(*words, status=0):
        code, said = run_command(*words, "--url", app.url), capsys.readouterr()
        assert status in (None, code), said
        return said.out

    return run


def started(app, task="order", **arguments):
    job = app.tasks[task].enqueue(**arguments)
    work_off(app)
    return job


def finished(app, job):
    with app.worker():
        return job.result("60s")


def frames(response):
    found = re.findall(r"id: (.*)\nevent: (.*)\ndata: (.*)", response.text)
    return [(cursor, kind, json.loads(data)) for cursor, kind, data in found]


def test_python_api_cli_and_web_show_which_event_a_flow_waits_for_without_revealing_secrets(app, site, cli):
    job, other = started(app), started(app, event="paid:7")
    assert [(step.label, step.state) for step in app.flows.show(job.id).steps] == [
        ("pay", "succeeded"),
        ("ok:7", "waiting"),
    ]
    assert [flow.id for flow in app.flows.list(task=app.tasks["order"])] == [other.id, job.id]
    listed = site.get("/api/v1/flows?waiting_for=ok:*").json()
    assert listed == json.loads(cli("flows", "ls", "--waiting-for", "ok:*", "--json"))
    assert [flow["id"] for flow in listed["flows"]] == [str(job.id)]
    assert "relet flows emit ok:7 VALUE" in app.why(job.id)[0]
    page = site.get(f"{PAGES}/jobs/{job.id}").text
    assert "&lt;b&gt;r1" in page
    texts = [site.get(path).text for path in (f"/api/v1/jobs/{job.id}/steps", f"{PAGES}/flows")]
    for text in (*texts, page, cli("flows", "watch", job.id, "--once"), cli("flows", "ls")):
        assert ("waits for the event until" in text, "hunter2" in text) == (True, False)


@pytest.mark.slow
def test_event_for_a_flow_can_be_emitted_from_the_python_api_cli_http_api_and_dashboard(app, site, cli):
    jobs = [started(app, event=name) for name in ("python", "command", "a/b ü", "form")]
    assert [app.flows.emit("python", Decision(said), by="ann") for said in (True, False)] == [1, 0]
    assert "delivered to 1" in cli("flows", "emit", "command", '{"approved": true}')
    assert site.post("/api/v1/events/a%2Fb ü", json={"value": {"approved": True}}).json()["answered"] == 1
    page = site.get(f"{PAGES}/jobs/{jobs[3].id}").text
    inputs = {name.rpartition(":")[2]: name for name in re.findall(r'name="(value:[^"]*)"', page)}
    typed = {"approved": "false", "code": "007", "days": "03", "plan": ""}
    form = {"event": "form", "csrf": re.findall(r'name="csrf" value="(.*?)"', page)[0]}
    confirmation = site.post(f"{PAGES}/do/flows.emit", data=form | {inputs[k]: typed[k] for k in typed})
    assert "reached 1 waiting flow" in confirm(site, confirmation).text
    with app.worker():
        assert [job.result("60s") for job in jobs] == [*[Decision(True)] * 3, Decision(False, "007", 3)]
    assert app.flows.show(jobs[0].id).steps[1].detail == "emitted by ann"
    assert len(app.audit(act="flows.emit")) == 5


def test_flow_rejects_an_invalid_event_value_and_keeps_waiting(app, site, cli):
    job = started(app)
    for value in ("yes", "null", "NaN"):
        cli("flows", "emit", "ok:7", value, status=2)
    assert site.post("/api/v1/events/ok:7", json={"value": None}).status_code == 400
    cli("flows", "emit", "ok:7", '{"approved": "perhaps"}')
    with app.worker():
        until(lambda: "rejected a value" in app.why(job.id)[0])
    assert "The last event was rejected" in site.get(f"{PAGES}/jobs/{job.id}").text


@pytest.mark.slow
def test_failed_flow_can_be_undone_once_from_the_python_api_cli_or_http_api(app, site, cli):
    jobs = [started(app, bug=True) for _ in range(3)]
    assert "Not undone: pay" in app.why(jobs[0].id)[-1]
    assert "3 dead flows neither finished nor undone" in cli("doctor", status=None)
    assert "Undo its steps" in site.get(f"{PAGES}/jobs/{jobs[0].id}").text
    app.dead.undo(jobs[0].id)
    cli("dead", "undo", jobs[1].id)
    assert site.post(f"/api/v1/dead/{jobs[2].id}/undo").is_success
    work_off(app)
    for job in jobs:
        assert re.search(r"succeeded +undo", cli("flows", "watch", job.id, status=1))
        assert "It was undone: pay" in app.why(job.id)[-1]
    with pytest.raises(Refused):
        app.dead.undo(jobs[0].id)
    with pytest.raises(NotFound, match="cancel it"):
        app.dead.undo(started(app).id)


@pytest.mark.slow
def test_operator_can_wake_a_waiting_flow_via_python_cli_http_and_dashboard(app, site, cli, capsys):
    jobs = [started(app) for _ in range(4)]
    assert run_command("jobs", "snooze", str(jobs[0].id), "--due", "now", "--url", app.url) == 0
    assert f"relet flows skip {jobs[0].id} ok:7" in capsys.readouterr().err
    app.flows.skip(jobs[0].id, "ok:7")
    assert cli("flows", "skip", jobs[1].id, "ok:7") == "skipped ok:7\n"
    assert site.post(f"/api/v1/flows/{jobs[2].id}/skip", json={"step": "ok:7"}).json()["step"] == "ok:7"
    form = hidden_fields(site.get(f"{PAGES}/jobs/{jobs[3].id}").text, "flows.skip")
    assert "Skipped." in site.post(f"{PAGES}/do/flows.skip", data=form | {"sure": "yes"}).text
    with app.worker():
        assert [job.result("30s") for job in jobs] == [None] * 4


def hidden_fields(page: str, operation: str) -> dict[str, str]:
    form = page.rpartition(f'/do/{operation}"')[2].partition("</form>")[0]
    return dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', form))


@pytest.mark.slow
def test_dead_flow_can_be_retried_from_a_given_step_via_python_cli_http_and_dashboard(app, site, cli):
    links = ["old"]

    @app.task(name="export", retry=1)
    def export(flow: Flow) -> None:
        flow.step(list, name="render")
        link = flow.step(lambda: links[-1], name="link")
        flow.step(list, name="note")
        assert link == "new"

    jobs = [started(app, "export") for _ in range(4)]
    links.append("new")
    assert cli("dead", "retry", jobs[0].id, "--from", "link", "--dry-run") == "link\nnote\n"
    cli("dead", "retry", jobs[0].id, jobs[1].id, "--from", "link", status=2)
    cli("dead", "retry", jobs[0].id, "--from", "link")
    app.dead.retry_from(jobs[1].id, "link")
    assert site.post(f"/api/v1/dead/{jobs[2].id}/retry-from", json={"step": "link"}).json()["steps"] == ["link", "note"]
    page = site.get(f"{PAGES}/jobs/{jobs[3].id}").text
    assert '<option value="link">' in page
    form = hidden_fields(page, "dead.retry-from") | {"step": "link"}
    confirmation = site.post(f"{PAGES}/do/dead.retry-from", data=form).text
    assert ("link, note" in confirmation, jobs[3].state) == (True, "dead")
    site.post(f"{PAGES}/do/dead.retry-from", data=hidden_fields(confirmation, "dead.retry-from"))
    work_off(app)
    assert [job.state for job in jobs] == ["succeeded"] * 4


@pytest.mark.parametrize("interface", ["python", "command", "http", "page"])
def test_repeated_retry_from_a_step_needs_again(app, cli, site, interface):
    quotes = []

    @app.task(name="sell", retry=1)
    def sell(flow: Flow) -> None:
        flow.step(lambda: quotes.append(100), name="quote")
        assert len(quotes) > 1
        flow.wait_for("shipped")

    def retry(*, again):
        if interface == "python":
            with nullcontext() if again else pytest.raises(Refused, match="again=True"):
                app.dead.retry_from(job.id, "quote", again=again)
        elif interface == "command":
            cli("dead", "retry", job.id, "--from", "quote", *["--again"] * again, status=0 if again else 4)
        elif interface == "http":
            response = site.post(f"/api/v1/dead/{job.id}/retry-from", json={"step": "quote", "again": again})
            assert response.status_code == (200 if again else 409)
        else:
            page = site.get(f"{PAGES}/jobs/{job.id}").text
            assert 'name="again"' in page
            form = hidden_fields(page, "dead.retry-from") | {"step": "quote"} | ({"again": "true"} if again else {})
            answer = site.post(f"{PAGES}/do/dead.retry-from", data=form)
            assert asks(answer) == again != ("has already been retried" in answer.text)
            if again:
                confirm(site, answer)
        with app._shared_store.use() as store:
            store.promote(1)
        work_off(app)

    job = started(app, "sell")
    app.dead.retry_from(job.id, "quote")
    work_off(app)
    retry(again=False)
    assert len(quotes) == 2
    retry(again=True)
    assert len(quotes) == 3


def test_cancelling_a_flow_changes_its_step_from_retrying_to_stopped(app):
    job = started(app, "flaky")
    (step,) = app.flows.show(job.id).steps
    assert (step.state, step.failed_tries, "ZeroDivisionError" in step.error) == ("retrying", 1, True)
    assert "Its step divide runs again at" in app.why(job.id)[0]
    job.cancel()
    assert (app.flows.show(job.id).steps[0].state, app.flows.list()) == ("stopped", [])


@pytest.mark.slow
def test_a_step_with_many_child_jobs_is_shown_as_one_row_plus_a_row_for_each_failed_job(app, site, cli):
    job = app.tasks["book"].enqueue()
    with app.worker():
        assert "1 failed, 11 succeeded" in cli("flows", "watch", job.id, status=1)
    assert [line.split("  ")[0] for line in cli("flows", "watch", job.id, "--once").splitlines()[2:4]] == [
        "page[12 jobs]",
        "page[3]",
    ]
    links = re.findall(r'<div class="label"><a href="([^"]*)"><b>', site.get(f"{PAGES}/jobs/{job.id}").text)
    assert [site.get(link).status_code for link in links] == [200, 200]


def test_the_event_stream_of_a_flow_reports_each_state_change_of_a_step_once(app):
    job = started(app)

    async def follow():
        seen = []
        async for event in job.events():
            if event.step:
                seen.append((event.message, event.step.state))
                if event.step.state == "waiting":
                    await app.aemit("ok:7", Decision(True))
        return seen

    with app.worker():
        assert asyncio.run(follow()) == [("pay", "succeeded"), ("ok:7", "waiting"), ("ok:7", "succeeded")]


def test_job_event_stream_can_resume_after_any_event(app, site):
    job = started(app)
    app.emit("ok:7", Decision(True))
    finished(app, job)
    path = f"/api/v1/jobs/{job.id}/events"
    whole = frames(site.get(path))
    assert ([kind for _, kind, _ in whole], "hunter2" in str(whole)) == (["step", "step", "state"], False)
    for n, (cursor, _, _) in enumerate(whole, 1):
        assert frames(site.get(path, headers={"last-event-id": cursor})) == whole[n:]
    assert [site.get(path, params={"after": after}).status_code for after in (whole[-1][0], "x")] == [204, 400]
    assert site.get(f"/api/v1/jobs/{'0' * 32}/events").status_code == 404
    with TestClient(app.dashboard()) as closed:
        assert closed.get(path).status_code == 401


def test_job_event_stream_has_the_fields_of_log_lines_without_secrets(app, site):
    @app.task
    def answer(ctx: Context) -> None:
        ctx.log("output", text="Forty", password="hunter2")

    job = answer.enqueue()
    finished(app, job)
    stream = site.get(f"/api/v1/jobs/{job.id}/events").text
    assert '"fields":{"text":"Forty","password":' in stream
    assert "hunter2" not in stream


def test_the_flows_check_command_fails_when_new_code_renames_a_step_of_an_unfinished_flow(app, cli, monkeypatch):
    job, _ = started(app), started(app, event="ok:8")
    before = app.flows.show(job.id)
    monkeypatch.setitem(sys.modules, "next_release", code := module_from_spec(ModuleSpec("next_release", None)))
    code.app = declare(App(app.url))
    assert "order: 2 flows" in cli("flows", "check", "-A", "next_release")
    code.app = declare(App(app.url), step="charge")
    assert "would be held: This flow would begin charge" in cli("flows", "check", "-A", "next_release", status=6)
    assert app.flows.show(job.id) == before


def test_check_does_not_advise_waking_a_flow_that_a_new_version_would_hold(app, cli, monkeypatch):
    started(app)
    monkeypatch.setitem(sys.modules, "next_release", code := module_from_spec(ModuleSpec("next_release", None)))
    code.app = declare(App(app.url), version=2)
    report = cli("flows", "check", "-A", "next_release", status=6)
    assert ("would be held: This flow would begin page" in report, "jobs snooze" in report) == (True, False)


def test_check_explains_flows_that_give_up(app, cli, monkeypatch):
    def release(limit: int):
        code.app = declare(App(app.url))

        @code.app.task(name="checkout")
        def checkout(flow: Flow, cents: int) -> None:
            if cents > limit:
                raise Reject("above the limit")
            flow.step(code.app.tasks["pay"].call(), undo=code.app.tasks["refund"])
            if not flow.wait_for(f"ok:{cents}", timeout="7d"):
                raise Reject("not approved")

        return checkout

    monkeypatch.setitem(sys.modules, "next_release", code := module_from_spec(ModuleSpec("next_release", None)))
    check = ("flows", "check", "-A", "next_release")
    job = release(1_000).enqueue(700)
    with code.app:
        work_off(code.app)
    release(500)
    report = cli(*check, status=6)
    assert re.search(r"would give up before its saved steps: Reject: above the limit\s+would be undone: pay", report)
    assert "flow.version" in report
    assert "snooze" not in report

    release(1_000)
    assert cli("flows", "extend", "1d").startswith("extended 0 of 1 flow waiting for an event, until ")
    assert json.loads(cli("flows", "extend", "30d", "--task", "checkout", "--json"))["done"] == 1
    cli("flows", "extend", "2020-01-01T00:00Z", status=2)
    app.flows.skip(job.id, "ok:700")
    assert re.search(
        r"run out of time for: ok:700\s+would give up: Reject: not approved\s+would be undone", cli(*check)
    )
    (flow,) = json.loads(cli(*check, "--json"))["flows"]
    assert (flow["ok"], flow["timed_out"], flow["undone"]) == (True, ["ok:700"], ["pay"])


def test_check_counts_versions_and_refuses_rollback(app, cli, monkeypatch):
    def release(version):
        def subscribe(flow: Flow) -> None:
            flow.wait_for("cancelled")

        code.app = App(app.url)
        return code.app.task(name="subscribe", version=version)(subscribe)

    monkeypatch.setitem(sys.modules, "next_release", code := module_from_spec(ModuleSpec("next_release", None)))
    for version in (2, 2, 3):
        job = release(version).enqueue()
        with code.app, code.app.worker():
            until(lambda job=job: job.state == "scheduled")
    check = ("flows", "check", "-A", "next_release")
    release(4)
    assert "none before version 2, 2 flows of version 2, 1 flow of version 3, 0 flows of version 4" in cli(*check)
    assert json.loads(cli(*check, "--json"))["versions"] == {"subscribe": {"2": 2, "3": 1, "4": 0}}
    assert "subscribe: 1 flow of version 3, such as" in cli(*check)
    assert re.search(r"subscribe +3 ", cli("flows", "ls"))
    release(2)
    assert "would wait until version 3 is deployed again" in cli(*check, status=6)


@pytest.mark.slow
def test_doctor_reports_a_flow_that_needs_an_unknown_task(app, cli):
    started(app)
    del app.tasks["refund"]
    with app.worker():
        until(lambda: "no live worker knows the task refund" in cli("doctor", status=None), pause=0.2)


def test_a_flow_that_waits_for_an_event_without_a_timeout_shows_no_next_run_time(app, site, cli):
    @app.task(name="patient")
    def patient(flow: Flow) -> None:
        flow.wait_for("go")

    job = started(app, "patient")
    assert (job.state, job.info().run_at, "waiting flow" in cli("jobs", "ls")) == ("scheduled", None, True)
    page = site.get(f"{PAGES}/jobs/{job.id}").text
    assert ("Emit event" in page, ">Run now<" in page) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize(("role", "seen"), [("admin", True), ("nobody", False)])
def test_encrypted_results_are_shown_only_to_role_allowed_to_decrypt(tmp_path, monkeypatch, role, seen):
    monkeypatch.setenv("RELET_KEYS", "A" * 43)
    monkeypatch.setenv("RELET_DECRYPT_ROLE", role)
    app = declare(App(f"sqlite:///{tmp_path}/jobs.db"))
    with app, TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as site:
        job = started(app)
        page = site.get(f"{PAGES}/jobs/{job.id}").text
        assert ("Approve" if seen else "Value, as JSON") in page
        app.flows.emit("ok:7", Decision(True, "confidential"))
        assert finished(app, job).code == "confidential"
        for path in ("steps", "events"):
            assert ("confidential" in site.get(f"/api/v1/jobs/{job.id}/{path}").raise_for_status().text) is seen
    assert not any(b"confidential" in file.read_bytes() for file in tmp_path.glob("jobs.db*") if file.is_file())
