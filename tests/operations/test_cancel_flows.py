"""Every interface says how many flows a cancellation can undo, and commands and HTTP can keep the steps instead."""

import json
import re

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.app.work import work_off
from tests.support.commands import run_command
from tests.web.conftest import bearer, token
from tests.work.flows.test_keep_steps import Shop

__all__ = ["bearer", "token"]

WARNING = "This cancellation can undo the finished steps of 2 flows."
ADVICE = "To keep them, use: relet jobs cancel --keep-steps"


@pytest.fixture
def app(shared_url):
    """Provide an app with one order, whose two flows wait for the job `ship`, and with one unrelated job."""
    with App(shared_url) as made:
        shop = Shop(made)
        shop.checkout.options(order="ann", queue="orders").enqueue(1)
        shop.charge.options(queue="other", delay="1d").enqueue(2)
        work_off(made)
        yield made


@pytest.fixture
def ids(app):
    return {job.task: str(job.id) for job in app.jobs.walk()}


@pytest.fixture
def site(app):
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        yield client


@pytest.fixture
def cli(app, ids, capsys):
    def run(command):
        status = run_command(*command.format(**ids).split(), "--url", app.url)
        said = capsys.readouterr()
        assert status == 0, said
        return said

    return run


PREVIEWS = [
    "jobs cancel --all",
    "jobs cancel {ship}",
    "jobs cancel {checkout} {fulfil}",
    "bulk start cancel --task ship",
    "queues purge default",
    "queues purge orders",
    "queues purge default orders",
]


@pytest.mark.parametrize("command", PREVIEWS)
def test_preview_counts_each_flow_once(cli, command):
    said = cli(f"{command} --dry-run --json")
    assert f"{WARNING} {ADVICE}" in said.err
    assert json.loads(said.out)["flows_to_undo"] == 2


@pytest.mark.parametrize("command", [*(f"{command} --yes" for command in PREVIEWS), "lines skip ann"])
def test_command_without_a_preview_counts_the_flows_in_its_result(cli, command):
    said = cli(f"{command} --json")
    assert said.err.count(WARNING) == 1
    assert ADVICE not in said.err  # It is too late for that.
    assert command.startswith("bulk") or json.loads(said.out)["flows_to_undo"] == 2


@pytest.mark.parametrize("command", ["jobs cancel {charge}", "queues purge other", "jobs cancel --all --keep-steps"])
def test_cancel_that_undoes_nothing_has_no_warning(cli, command):
    said = cli(f"{command} --dry-run --json")
    assert "undo the" not in said.err
    assert json.loads(said.out)["flows_to_undo"] == 0


def test_command_lists_and_audits_all_that_keep_steps_ends(app, cli, ids):
    family = {ids[task] for task in ("checkout", "fulfil", "ship")}
    for flag, summary in (("--dry-run", "would cancel 3 jobs"), ("", "cancelled 3 jobs")):
        said = cli(f"jobs cancel {{ship}} --keep-steps --json {flag}")
        assert {change["id"] for change in json.loads(said.out)["changes"]} == family
        assert summary in said.err

    entry = json.loads(cli("audit --json").out)["audit"][0]
    assert (entry["act"], entry["done"], entry["asked"]["keep_steps"]) == ("jobs.cancel-matching", 3, True)


def test_command_refuses_no_job_that_an_earlier_request_has_reached(cli, monkeypatch):
    monkeypatch.setattr("relet.cli.admin.selection.MAX_IDS_PER_CALL", 1)
    assert cli("jobs cancel {ship} {checkout} --keep-steps").err.endswith("cancelled 3 jobs\n")


@pytest.mark.parametrize(("path", "count"), [("/jobs/{ship}/cancel", "also_cancelled"), ("/jobs/cancel", "done")])
def test_http_keeps_steps_with_the_right_to_cancel(app, ids, bearer, path, count):
    is_single = count == "also_cancelled"
    body = {"keep_steps": True} if is_single else {"keep_steps": True, "task": "ship"}
    scope = "jobs.cancel" if is_single else "jobs.cancel-matching"
    with TestClient(app.dashboard(open_to_all=False), base_url="http://localhost") as site:

        def cancel_as(role):
            headers = bearer(role, name=role, scopes=[scope] if role == "operator" else [])
            return site.post("/api/v1" + path.format(**ids), json=body, headers=headers)

        assert cancel_as("viewer").status_code == 403
        assert cancel_as("operator").json()[count] == (2 if is_single else 3)
    assert [job.task for job in app.jobs.walk() if job.state != "cancelled"] == ["charge"]


@pytest.mark.parametrize("path", ["/queues/default/purge", "/bulk"])
def test_purge_and_stored_bulk_action_refuse_keep_steps(app, site, path):
    body = {"verb": "cancel", "all": True} if path == "/bulk" else {}
    assert "keep_steps" in site.post("/api/v1" + path, json=body | {"keep_steps": True}).json()["detail"]
    assert app.jobs.list(state="cancelled") == []


@pytest.mark.parametrize(
    ("operation", "fields", "warns"),
    [
        ("jobs.cancel", {"id": "{ship}"}, True),
        ("jobs.cancel", {"id": "{charge}"}, False),
        ("lines.skip", {"key": "ann"}, True),
        ("bulk.start", {"verb": "cancel", "queue": "default", "pending": "true"}, True),
        ("bulk.start", {"verb": "prioritize", "queue": "default", "priority": "high"}, False),
        ("jobs.cancel-matching", {"task": "ship"}, True),
        ("queues.purge", {"name": "orders"}, True),
    ],
)
def test_dashboard_confirmation_counts_the_flows(site, ids, operation, fields, warns):
    csrf = re.findall(r'name="csrf" value="([^"]*)"', site.get(f"/admin/workers/jobs/{ids['ship']}").text)[0]
    data = {name: value.format(**ids) for name, value in fields.items()}
    page = site.post(f"/admin/workers/do/{operation}", data={"csrf": csrf, **data}).text
    assert 'name="sure"' in page
    assert page.count(WARNING) == warns
