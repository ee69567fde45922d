"""An operation has the same outcome and audit log entry through Python, the command line and HTTP."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.cli import main
from relet.errors import NotFound, UsageError
from relet.operations.registry import OPERATIONS
from relet.rules.limits.breaker import BreakerRule
from relet.store.port.access import AuditRow
from relet.web.site import make_site
from tests.operations.cases import OperationCase
from tests.operations.dead_and_schedule_cases import DEAD, ROUTINES, SCHEDULES, bury
from tests.operations.job_cases import JOBS, enqueued
from tests.operations.operator_cases import OPERATING
from tests.support.receiver import Receiver

CHAT = "https://chat.invalid/hook"
INTERFACES = ("python", "command", "request")


def declared(app: App) -> str:
    """Declare the circuit breaker `stripe`, as a worker does."""
    with app._shared_store.use() as store:
        store.declare_breakers({"stripe": BreakerRule(2)}, "code")
    return ""


def with_beat(app: App) -> str:
    """Record the Beat of a Celery application, and return that application's name."""
    with app._shared_store.use() as store:
        store.record_beat("proj")
    return "proj"


HOOK = "https://hooks.example.com/in"


def hooked(app: App) -> str:
    """Add the webhook `ops`."""
    app.webhooks.add(HOOK, ["job.dead"], name="ops")
    app.webhooks["ops"].enable()
    return ""


def silenced(app: App) -> str:
    """Add the webhook `ops` and disable it."""
    hooked(app)
    app.webhooks["ops"].disable()
    return ""


def dropped(app: App) -> str:
    """Create a webhook message whose delivery was cancelled, and return its id."""
    hooked(app)
    message = app.webhooks["ops"].test()
    app.cancel(app.webhooks.deliveries(limit=1)[0].sender_id)
    return str(message)


CASES = (
    OperationCase(
        "queues.pause",
        lambda app, _: app.queues["mail"].pause("storm", until="2h"),
        "queues pause mail --reason storm --for 2h",
        ("POST", "/queues/mail/pause", {"reason": "storm", "until": "2h"}),
    ),
    OperationCase(
        "queues.resume",
        lambda app, _: app.queues["mail"].resume(),
        "queues resume mail",
        ("POST", "/queues/mail/resume", {}),
        lambda app: app.queues["mail"].pause() or "",
    ),
    OperationCase(
        "queues.drain",
        lambda app, _: app.queues["mail"].drain("moving"),
        "queues drain mail --reason moving",
        ("POST", "/queues/mail/drain", {"reason": "moving"}),
    ),
    OperationCase(
        "queues.limit",
        lambda app, _: app.queues["mail"].limit(concurrency=5, rate=None),
        "queues limit mail --concurrency 5 --rate none",
        ("POST", "/queues/mail/limit", {"concurrency": 5, "rate": "none"}),
    ),
    OperationCase(
        "queues.unlimit",
        lambda app, _: app.queues["mail"].unlimit(),
        "queues unlimit mail",
        ("POST", "/queues/mail/unlimit", {}),
        lambda app: app.queues["mail"].limit(concurrency=2) or "",
    ),
    OperationCase(
        "queues.share",
        lambda app, _: app.queues["mail"].share("gold", 3),
        "queues share mail gold 3",
        ("POST", "/queues/mail/share", {"tenant": "gold", "weight": 3}),
    ),
    OperationCase(
        "queues.purge",
        lambda app, _: app.queues["mail"].purge(),
        "queues purge mail --yes",
        ("POST", "/queues/mail/purge", {}),
        lambda app: str(app.enqueue_by_name("send", {}, queue="mail").id),
    ),
    OperationCase(
        "limits.set",
        lambda app, _: app.limits["stripe"].set(concurrency=2, rate="9/min"),
        "limits set stripe --concurrency 2 --rate 9/min",
        ("PUT", "/limits/stripe?concurrency=2", {"rate": "9/min"}),
    ),
    OperationCase(
        "limits.pause",
        lambda app, _: app.limits["stripe"].pause("7", until="2h", reason="storm"),
        "limits pause stripe --key 7 --reason storm --for 2h",
        ("POST", "/limits/stripe/pause", {"key": "7", "reason": "storm", "until": "2h"}),
        lambda app: app.limits["stripe"].set(concurrency=1) or "",
    ),
    OperationCase(
        "limits.resume",
        lambda app, _: app.limits["stripe"].resume(),
        "limits resume stripe",
        ("POST", "/limits/stripe/resume", {}),
        lambda app: app.limits["stripe"].set(concurrency=1) or "",
    ),
    OperationCase(
        "limits.forget",
        lambda app, _: app.limits["stripe"].forget(),
        "limits forget stripe",
        ("DELETE", "/limits/stripe", {}),
        lambda app: app.limits["stripe"].set(concurrency=1) or "",
    ),
    *JOBS,
    *DEAD,
    *SCHEDULES,
    *ROUTINES,
    *OPERATING,
    OperationCase(
        "breakers.open",
        lambda app, _: app.breakers["stripe"].open("storm", until="2h"),
        "breakers open stripe --reason storm --for 2h",
        ("POST", "/breakers/stripe/open", {"reason": "storm", "until": "2h"}),
        declared,
    ),
    OperationCase(
        "breakers.close",
        lambda app, _: app.breakers["stripe"].close(),
        "breakers close stripe",
        ("POST", "/breakers/stripe/close", {}),
        declared,
    ),
    OperationCase(
        "breakers.reset",
        lambda app, _: app.breakers["stripe"].reset(),
        "breakers reset stripe",
        ("POST", "/breakers/stripe/reset", {}),
        declared,
    ),
    OperationCase(
        "budgets.set",
        lambda app, _: app.budgets["ai"].set("20 USD/day", queue="ai", warn=0.5, closes="ai"),
        "budgets set ai '20 USD/day' --queue ai --warn 0.5 --closes ai",
        ("PUT", "/budgets/ai?warn=0.5", {"amount": "20 USD/day", "queue": "ai", "closes": ["ai"]}),
    ),
    OperationCase(
        "budgets.lift",
        lambda app, _: app.budgets["ai"].lift(),
        "budgets lift ai",
        ("POST", "/budgets/ai/lift", {}),
        lambda app: app.budgets["ai"].set("20 USD/day", queue="ai") or "",
    ),
    OperationCase(
        "budgets.forget",
        lambda app, _: app.budgets["ai"].forget(),
        "budgets forget ai",
        ("DELETE", "/budgets/ai", {}),
        lambda app: app.budgets["ai"].set("20 USD/day", queue="ai") or "",
    ),
    OperationCase(
        "alerts.put",
        lambda app, _: app.alerts.add("slack", CHAT),
        f"alerts add slack {CHAT} --no-test",
        ("PUT", "/alerts/slack", {"kind": "slack", "secret": CHAT}),
    ),
    OperationCase(
        "alerts.delete",
        lambda app, name: app.alerts.delete(name),
        "alerts rm ID",
        ("DELETE", "/alerts/ID", {}),
        lambda app: app.alerts.add("slack", CHAT).name,
    ),
    OperationCase(
        "alerts.silence",
        lambda app, key: app.alerts.silence(key, "known", until="2h"),
        "alerts silence ID --for 2h --reason known",
        ("POST", "/silences", {"problem": "queue_paused:mail", "until": "2h", "reason": "known"}),
        lambda app: app.queues["mail"].pause() or "queue_paused:mail",
    ),
    OperationCase(
        "alerts.unsilence",
        lambda app, key: app.alerts.unsilence(key),
        "alerts unsilence ID",
        ("POST", "/silences/end", {"problem": "queue_paused:mail"}),
        lambda app: app.queues["mail"].pause() or app.alerts.silence("queue_paused:mail", "known", until="2h").problem,
    ),
    OperationCase(
        "alerts.forget-beat",
        lambda app, name: app.alerts.forget_beat(name),
        "alerts forget-beat ID",
        ("POST", "/beats/forget", {"name": "proj"}),
        with_beat,
    ),
    OperationCase(
        "webhooks.put",
        lambda app, _: app.webhooks.add(HOOK, ["job.dead"], name="ops", queues=["mail"]),
        f"webhooks add {HOOK} -e job.dead --name ops --queue mail",
        ("PUT", "/webhooks/ops", {"url": HOOK, "events": ["job.dead"], "queues": ["mail"]}),
    ),
    OperationCase(
        "webhooks.disable",
        lambda app, _: app.webhooks["ops"].disable("too loud"),
        "webhooks disable ops --reason 'too loud'",
        ("POST", "/webhooks/ops/disable", {"reason": "too loud"}),
        hooked,
    ),
    OperationCase(
        "webhooks.enable",
        lambda app, _: app.webhooks["ops"].enable(),
        "webhooks enable ops",
        ("POST", "/webhooks/ops/enable", {}),
        silenced,
    ),
    OperationCase(
        "webhooks.rotate",
        lambda app, _: app.webhooks["ops"].rotate(keep="2h"),
        "webhooks rotate ops --keep 2h",
        ("POST", "/webhooks/ops/rotate", {"keep": "2h"}),
        hooked,
    ),
    OperationCase(
        "webhooks.test",
        lambda app, _: app.webhooks["ops"].test(),
        "webhooks test ops",
        ("POST", "/webhooks/ops/test", {}),
        hooked,
    ),
    OperationCase(
        "webhooks.delete",
        lambda app, _: app.webhooks["ops"].delete(),
        "webhooks rm ops",
        ("DELETE", "/webhooks/ops", {}),
        hooked,
    ),
    OperationCase(
        "webhooks.redeliver",
        lambda app, made: app.webhooks.redeliver(made),
        "webhooks redeliver ID",
        ("POST", "/deliveries/ID/redeliver", {}),
        dropped,
    ),
)

INVALID_CALLS = (
    (lambda app: app.jobs.cancel(), "jobs cancel --yes", ("POST", "/jobs/cancel", {})),
    (
        lambda app: app.jobs.cancel(queue="mail", grace="soon"),
        "jobs cancel --queue mail --grace soon --yes",
        ("POST", "/jobs/cancel", {"queue": "mail", "grace": "soon"}),
    ),
    (
        lambda app: app.jobs.cancel(queue=""),
        "jobs cancel --queue '' --yes",
        ("POST", "/jobs/cancel", {"queue": ""}),
    ),
    (
        lambda app: app.queues["mail"].limit(rate="fast"),
        "queues limit mail --rate fast",
        ("POST", "/queues/mail/limit", {"rate": "fast"}),
    ),
    (
        lambda app: app.queues["mail"].share("gold", 0),
        "queues share mail gold 0",
        ("POST", "/queues/mail/share", {"tenant": "gold", "weight": 0}),
    ),
    (lambda app: app.dead.list(since="lately"), "dead ls --since lately", ("GET", "/dead?since=lately", {})),
    (
        lambda app: app.schedules.upsert_by_name("x", "report", {}, cron="often"),
        "schedules upsert x report --by-name --cron often",
        ("PUT", "/schedules/x", {"task": "report", "cron": "often"}),
    ),
    (lambda app: app.limits["stripe"].set(), "limits set stripe", ("PUT", "/limits/stripe", {})),
    (
        lambda app: app.limits["queue:mail"].set(concurrency=1),
        "limits set queue:mail --concurrency 1",
        ("PUT", "/limits/queue:mail", {"concurrency": 1}),
    ),
    (
        lambda app: app.budgets["ai"].set("20 USD", queue="ai"),
        "budgets set ai '20 USD' --queue ai",
        ("PUT", "/budgets/ai", {"amount": "20 USD", "queue": "ai"}),
    ),
    (
        lambda app: app.webhooks.add("nowhere", ["job.dead"]),
        "webhooks add nowhere -e job.dead",
        ("PUT", "/webhooks/ops", {"url": "nowhere", "events": ["job.dead"]}),
    ),
    (
        lambda app: app.webhooks.add(HOOK, ["job.deed"]),
        f"webhooks add {HOOK} -e job.deed",
        ("PUT", "/webhooks/ops", {"url": HOOK, "events": ["job.deed"]}),
    ),
    (lambda app: app.webhooks.attempts("x"), "webhooks deliveries x", ("GET", "/deliveries/x", {})),
    (lambda app: app.costs.sum("colour"), "costs --by colour", ("GET", "/costs?by=colour", {})),
    (lambda app: app.costs.sum(since="soon"), "costs --since soon", ("GET", "/costs?since=soon", {})),
)
"""Invalid calls that every interface must reject."""

MISSPELLED_CALLS = (
    (lambda app: app.limits["strype"].pause(), "limits pause strype", ("POST", "/limits/strype/pause", {})),
    (lambda app: app.schedules["strype"].pause(), "schedules pause strype", ("POST", "/schedules/strype/pause", {})),
    (
        lambda app: app.schedules["strype"].history(),
        "schedules history strype",
        ("GET", "/schedules/strype/history", {}),
    ),
    (lambda app: app.limits["strype"].status(), "limits show strype", ("GET", "/limits/strype", {})),
    (lambda app: app.webhooks["strype"].enable(), "webhooks enable strype", ("POST", "/webhooks/strype/enable", {})),
    (lambda app: app.budgets["strype"].lift(), "budgets lift strype", ("POST", "/budgets/strype/lift", {})),
    (lambda app: app.breakers["strype"].open(), "breakers open strype", ("POST", "/breakers/strype/open", {})),
)
"""Calls that misspell the name `stripe`."""


def use(interface: str, app: App, act: OperationCase, made: str) -> None:
    """Perform the operation through the given interface."""
    if interface == "python":
        act.python(app, made)
    elif interface == "command":
        assert main([*shlex.split(act.command.replace("ID", made)), "--url", app.url, "--quiet"]) == 0
    else:
        method, path, body = act.request
        with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
            said = json.loads(json.dumps(body).replace("ID", made))
            answer = client.request(method, "/api/v1" + path.replace("ID", made), json=said)
            assert answer.is_success, answer.text


def audits(app: App) -> list[AuditRow]:
    """Return the audit log entries, newest first."""
    with app._shared_store.use() as store:
        return store.audits()


@pytest.mark.slow
@pytest.mark.parametrize("act", CASES, ids=lambda act: act.name)
def test_python_api_cli_and_http_api_write_the_same_audit_entry(act: OperationCase, shared_url: str) -> None:
    seen: dict[str, tuple[object, ...]] = {}
    for interface in INTERFACES:
        with App(shared_url) as app:
            made = act.before(app)
            use(interface, app, act, made)
            row = audits(app)[0]
            seen[interface] = (row.act, row.subject.replace(made, "ID") if made else row.subject, row.done, row.outcome)
            assert row.via in {"python": ["python"], "command": ["cli"], "request": ["open"]}[interface]
    assert set(seen.values()) == {seen["python"]}
    assert (seen["python"][0], seen["python"][3]) == (act.name, "done")
    assert seen["python"][1] == "ID" or "/ID" not in act.request[1]


ENQUEUE = OperationCase(
    "jobs.enqueue",
    lambda app, _: app.enqueue_by_name("send", {"to": "ann"}, queue="mail", priority="high", tags={"a": "b"}),
    "enqueue send to=ann --by-name --queue mail --priority high --tag a=b",
    ("POST", "/jobs", {"task": "send", "args": {"to": "ann"}, "queue": "mail", "priority": "high", "tags": {"a": "b"}}),
)
TEST_ALERT = OperationCase(
    "alerts.test", lambda app, _: app.alerts.test("slack"), "alerts test slack", ("POST", "/alerts/slack/test", {})
)
ROTATE = OperationCase("keys.rotate", lambda app, _: app.keys.rotate(), "keys rotate", ("POST", "/keys/rotate", {}))


def test_every_operation_that_changes_data_has_a_test_case_in_this_file() -> None:
    assert {one.name for one in OPERATIONS if one.changes} == {
        act.name for act in (*CASES, ENQUEUE, ROTATE, TEST_ALERT)
    }


def test_python_cli_and_http_enqueue_identical_jobs(shared_url: str) -> None:
    """Only the CLI and HTTP write an audit entry."""
    with App(shared_url) as app:
        for interface in INTERFACES:
            use(interface, app, ENQUEUE, "ID")
        jobs = [(job.task, job.args, job.queue, job.priority, job.tags) for job in app.jobs.list()]
        assert jobs == [jobs[0]] * 3
        assert jobs[0][:3] == ("send", {"to": "ann"}, "mail")
        lines = [(row.via, row.act, row.done, row.outcome) for row in audits(app)]
        assert lines == [(via, "jobs.enqueue", 1, "done") for via in ("open", "cli")]


@pytest.mark.slow
def test_python_api_cli_and_http_api_rotate_encryption_keys_identically(
    shared_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = "k" * 43
    monkeypatch.setenv("RELET_KEYS", keys)
    with App(shared_url) as app:
        enqueued(app)
    for interface in INTERFACES:
        monkeypatch.setenv("RELET_KEYS", keys := f"{interface.ljust(43, 'k')},{keys}")
        with App(shared_url) as app:
            old = sum(key.values for key in app.keys.list())
            use(interface, app, ROTATE, "ID")
            row = audits(app)[0]
            assert (row.act, row.done, row.outcome) == ("keys.rotate", old, "done")
            assert [key.current for key in app.keys.list() if key.values] == [True]


def test_retrying_a_single_job_from_the_cli_writes_an_audit_entry_under_that_job_id(shared_url: str) -> None:
    with App(shared_url) as app:
        assert main(["jobs", "retry", job_id := bury(app), "--url", app.url]) == 0
        assert [one.act for one in app.audit(subject=job_id)] == ["jobs.retry-matching"]


@pytest.mark.slow
def test_dry_run_of_the_rerun_command_accepts_unfinished_jobs(
    shared_url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with App(shared_url) as app:
        command = ["jobs", "again", enqueued(app), enqueued(app), "--url", app.url, "--json"]
        for flags in (["--dry-run"], []):
            assert main([*command, *flags]) == 0
            assert [one["why"] for one in json.loads(capsys.readouterr().out)["changes"]] == ["", ""]
        assert len(app.jobs.list()) == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("python", "command", "request_"), INVALID_CALLS, ids=lambda one: one if isinstance(one, str) else ""
)
def test_invalid_input_is_rejected_by_every_interface(
    python: Callable[[App], object], command: str, request_: tuple[str, str, dict[str, Any]], shared_url: str
) -> None:
    method, path, body = request_
    with App(shared_url) as app:
        with pytest.raises(UsageError):
            python(app)
        assert main([*shlex.split(command), "--url", app.url]) == 2
        with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
            assert client.request(method, f"/api/v1{path}", json=body).status_code == 400


@pytest.mark.parametrize(
    ("python", "command", "request_"), MISSPELLED_CALLS, ids=lambda one: one if isinstance(one, str) else ""
)
def test_every_interface_suggests_the_closest_match_for_a_misspelled_name(
    python: Callable[[App], object],
    command: str,
    request_: tuple[str, str, dict[str, Any]],
    shared_url: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    method, path, body = request_
    with App(shared_url) as app:
        app.limits["stripe"].set(concurrency=1)
        app.budgets["stripe"].set("20 USD/day", queue="ai")
        app.webhooks.add(HOOK, ["job.dead"], name="stripe")
        app.schedules.upsert_by_name("stripe", "report", {}, every="1h")
        declared(app)
        with pytest.raises(NotFound, match="Did you mean 'stripe'"):
            python(app)
        assert main([*shlex.split(command), "--url", app.url]) == 3
        assert "Did you mean 'stripe'?" in capsys.readouterr().err
        with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
            answer = client.request(method, f"/api/v1{path}", json=body)
            assert (answer.status_code, "Did you mean 'stripe'?" in answer.json()["detail"]) == (404, True)


def test_a_new_token_or_webhook_secret_is_returned_but_never_written_to_the_audit_log(
    shared_url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    own = "whsec_" + "c2VjcmV0" * 4
    with App(shared_url) as app:
        told = [app.webhooks.add(HOOK, ["*"], name="a").secret, app.webhooks["a"].rotate(own)]
        for command in (f"webhooks add {HOOK} -e * --name b", "webhooks rotate b", "tokens add ci"):
            assert main([*command.split(), "--url", app.url, "--quiet"]) == 0
            told.append(capsys.readouterr().out.strip())
        with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
            body = {"url": HOOK, "events": ["*"], "secret": own}
            told.append(client.put("/api/v1/webhooks/c", json=body).json()["secret"])
            told.append(client.post("/api/v1/webhooks/c/rotate", json={}).json()["secret"])
            told.append(client.post("/api/v1/tokens", json={"name": "ci"}).json()["token"])
        lines = audits(app)
    assert len(lines) == len(told)
    assert all(secret and len(secret) > 30 for secret in told)
    assert not [secret for secret in told if secret and secret in repr(lines)]


@pytest.mark.slow
def test_python_api_cli_and_http_api_can_each_send_a_test_alert(
    shared_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RELET_WEBHOOK_ALLOW", "127.0.0.1")
    with App(shared_url) as app, Receiver() as chat:
        app.alerts.add("slack", chat.url)
        for interface in INTERFACES:
            use(interface, app, TEST_ALERT, "")
        assert [(row.act, row.outcome) for row in audits(app)[:3]] == [("alerts.test", "done")] * 3
    assert len(chat.received) == 3
