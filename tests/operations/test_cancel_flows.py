"""No interface undoes a flow unasked. Each says which steps a cancel reverses, and can keep them instead."""

import json
import re

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import Refused, UsageError
from tests.support.actions import work_until_idle
from tests.support.commands import run_command
from tests.support.forms import choose, confirm, main_text, submit
from tests.web.conftest import bearer, token
from tests.work.flows.test_keep_steps import Shop

__all__ = ["bearer", "token"]

WARNING = "This can undo the finished steps of 2 flows. In checkout, `charge` will be reversed by `refund`."
ADVICE = "To keep those steps, use --keep-steps."


@pytest.fixture
def app(shared_url):
    """Provide an app with one order, whose two flows wait for the job `ship`, and with one unrelated job."""
    with App(shared_url) as made:
        shop = Shop(made)
        shop.checkout.options(order="ann", queue="orders").enqueue(1)
        shop.charge.options(queue="other", delay="1d").enqueue(2)
        work_until_idle(made)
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
    def run(command, status=0):
        ended = run_command(*command.format(**ids).split(), "--url", app.url)
        said = capsys.readouterr()
        assert ended == status, said
        return said

    return run


BY_FILTER = [
    "jobs cancel --all",
    "bulk start cancel --task ship",
    "queues purge default",
    "queues purge orders",
    "queues purge default orders",
]
PREVIEWS = ["jobs cancel {ship}", "jobs cancel {checkout} {fulfil}", *(f"{each} --undo-steps" for each in BY_FILTER)]


def refunds(app):
    """Run the workers, and return the number of refunds that they have made."""
    work_until_idle(app)
    for job in app.jobs.list(state="scheduled"):
        if job.task.endswith(".undo"):  # It checks only now and then whether the undo of its child flow has ended.
            app.jobs.snooze(job.id)
    work_until_idle(app)
    undo_jobs = app.jobs.list(state="succeeded")
    return sum(len(app.flows.show(job.id).steps) for job in undo_jobs if job.task.endswith(".undo"))


def cancelled(app):
    return {job.task for job in app.jobs.list(state="cancelled")}


@pytest.mark.parametrize("command", PREVIEWS)
def test_preview_counts_each_flow_once(cli, command):
    said = cli(f"{command} --dry-run --json")
    assert WARNING in said.err
    assert ADVICE in said.err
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
    assert cli("jobs cancel {ship} {checkout} --keep-steps").err.startswith("cancelled 3 jobs\n")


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


@pytest.mark.parametrize("command", BY_FILTER)
@pytest.mark.parametrize(("flag", "status"), [("", 4), ("--spare-flows", 0)])
def test_command_spares_flows_and_fails_unless_that_is_chosen(app, cli, command, flag, status):
    assert "This spares 2 flows with steps to undo" in cli(f"{command} --yes {flag}", status).err
    assert refunds(app) == 0
    assert cancelled(app) <= {"charge"}


@pytest.mark.parametrize("command", BY_FILTER)
@pytest.mark.parametrize(("flag", "expected"), [("--undo-steps", 2), ("--keep-steps", 0)])
def test_command_cancels_flows_as_chosen(app, cli, command, flag, expected):
    cli(f"{command} --yes {flag}")
    assert refunds(app) == expected
    assert all(job.state.ended for job in app.jobs.walk() if job.task in ("checkout", "fulfil", "ship"))


CALLS = {
    "cancel": lambda app, **choice: app.jobs.cancel(queue="default", **choice),
    "purge": lambda app, **choice: app.queues["default"].purge(**choice),
    "bulk": lambda app, **choice: app.bulk.start("cancel", queue="default", **choice).done,
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_python_cancels_the_rest_and_raises_unless_it_has_chosen(app, call):
    app.enqueue_by_name("mail", {})
    with pytest.raises(Refused, match=r"Spared 2 flows .* undo_steps"):
        call(app)
    assert (refunds(app), cancelled(app)) == (0, {"mail"})
    assert call(app, spare_flows=True) == 0
    with pytest.raises(UsageError, match="only one"):
        call(app, undo_steps=True, keep_steps=True)
    assert call(app, undo_steps=True) == 2
    assert refunds(app) == 2


def test_bulk_cancel_raises_before_its_steps_have_met_a_flow(app, monkeypatch):
    monkeypatch.setattr("relet.operations.bulk_actions.FOREGROUND_TIME_US", 0)
    with pytest.raises(Refused, match="Spared 2 flows"):
        app.bulk.start("cancel", queue="default")


def test_unique_key_names_its_flow(app):
    app.tasks["fulfil"].options(unique="order:3").enqueue(3)
    work_until_idle(app)
    assert app.jobs.cancel(unique="order:3") == 1
    assert refunds(app) == 1


def test_flow_without_steps_to_undo_is_cancelled_unasked(app):
    app.tasks["checkout"].options(queue="new").enqueue(3)
    assert app.queues["new"].purge() == 1


@pytest.mark.parametrize(
    ("path", "body"),
    [("/queues/default/purge", {}), ("/jobs/cancel", {"all": True}), ("/bulk", {"verb": "cancel", "all": True})],
)
def test_http_fails_unless_it_has_chosen(app, site, path, body):
    refusal = site.post("/api/v1" + path, json=body | {"keep_steps": False})
    assert (refusal.status_code, refunds(app)) == (409, 0)
    assert "Spared 2 flows" in refusal.json()["detail"]
    assert site.post("/api/v1" + path, json=body | {"keep_steps": True}).is_success
    assert (refunds(app), cancelled(app) - {"charge"}) == (0, {"checkout", "fulfil", "ship"})


@pytest.mark.parametrize(
    ("operation", "fields"),
    [("bulk.start", {"verb": "cancel", "queue": "default"}), ("queues.purge", {"name": "default"})],
)
@pytest.mark.parametrize(
    ("choice", "said", "expected"),
    [
        ("", "a cancel would reverse `charge` by `refund`", (0, False)),
        ("undo_steps", "`charge` will be reversed by `refund`", (2, True)),
        ("keep_steps", "`charge` can no longer be reversed by `refund`", (0, True)),
    ],
)
def test_dashboard_lets_the_operator_choose(app, site, operation, fields, choice, said, expected):
    app.enqueue_by_name("mail", {})
    page = submit(site, operation, **fields)
    if choice:
        page = choose(site, page, choice)
    assert said in main_text(page)
    assert cancelled(app) == set()
    assert confirm(site, page).status_code == 200
    assert "mail" in cancelled(app)
    assert (refunds(app), "ship" in cancelled(app)) == expected


def test_dashboard_can_keep_the_steps_of_one_flow(app, site, ids):
    page = submit(site, "jobs.cancel", id=ids["checkout"])
    assert "checkout order" in main_text(page).replace('{"', "").replace("=", " ").replace(":", " ")
    confirm(site, choose(site, page, "keep_steps"))
    assert (refunds(app), cancelled(app)) == (0, {"checkout", "fulfil", "ship"})


@pytest.mark.parametrize(
    ("operation", "fields", "warns"),
    [
        ("jobs.cancel", {"id": "{ship}"}, True),
        ("jobs.cancel", {"id": "{charge}"}, False),
        ("lines.skip", {"key": "ann"}, True),
        ("bulk.start", {"verb": "cancel", "queue": "default", "pending": "true", "undo_steps": "true"}, True),
        ("bulk.start", {"verb": "prioritize", "queue": "default", "priority": "high"}, False),
        ("jobs.cancel-matching", {"task": "ship", "undo_steps": "true"}, True),
        ("queues.purge", {"name": "orders", "undo_steps": "true"}, True),
    ],
)
def test_dashboard_confirmation_counts_the_flows(site, ids, operation, fields, warns):
    csrf = re.findall(r'name="csrf" value="([^"]*)"', site.get(f"/admin/workers/jobs/{ids['ship']}").text)[0]
    data = {name: value.format(**ids) for name, value in fields.items()}
    page = site.post(f"/admin/workers/do/{operation}", data={"csrf": csrf, **data}).text
    assert 'name="sure"' in page
    assert page.count(WARNING) == warns
