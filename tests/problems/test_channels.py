"""Set up alert channels with `relet alerts`, and receive alerts from a real worker and a real web server."""

import io
import threading
from contextlib import closing
from pathlib import Path

import pytest

from relet import App
from relet.rules.monitoring.alerts import AlertState
from tests.cli.conftest import Cli
from tests.problems.services import ROUTING_KEY, bodies, chat_entries, mail_server, self_signed
from tests.support.receiver import Receiver, status
from tests.support.sqlite import put_database
from tests.support.waiting import until
from tests.web.test_behind_proxy import relet_web

SECRET = "Xk29sPq81LmZa77TrUe0"
TO = ("--to", "ops@example.com")


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put_database(tmp_path / "relet.db")
    monkeypatch.setenv("RELET_WEBHOOK_ALLOW", "127.0.0.1")


def test_one_command_adds_a_chat_channel_and_sends_a_test_alert(cli: Cli, monkeypatch: pytest.MonkeyPatch):
    with Receiver() as chat:
        monkeypatch.setattr("sys.stdin", io.StringIO(f"{chat.url}\n"))
        assert cli("alerts", "add", "slack", "-", "--dashboard", "https://jobs.example/admin/workers/").status == 0
    (entry,) = chat_entries(chat)
    assert "<https://jobs.example/admin/workers|" in entry
    assert cli("alerts", "ls").rows[0][:4] == ["slack", "slack", "127.0.0.1", "warning"]
    assert "slack" in cli("alerts", "rm", "slak").err
    assert cli("alerts", "rm", "slack").status == 0
    assert cli("alerts", "ls", "--json").json == {"channels": []}


def test_alert_delivery_error_shows_the_server_reply_with_the_secret_hidden(cli: Cli):
    with Receiver(status(404, text=f"no_service at /hook/{SECRET}")) as chat:
        added = cli("alerts", "add", "slack", f"{chat.url}/{SECRET}")
    assert added.status == 4
    assert "answered 404 no_service" in added.err
    outputs = [cli(*command.split(), "--json").out for command in ("alerts ls", "audit", "status")]
    assert all("slack" in output and SECRET not in output for output in (added.err, *outputs))


@pytest.mark.parametrize(("flags", "severity"), [((), "critical"), (("--severity", "warning"), "warning")])
def test_pagerduty_channel_gets_only_critical_alerts_by_default(cli: Cli, flags: tuple[str, ...], severity: str):
    with Receiver(status(202)) as pagerduty:
        assert cli("alerts", "add", "pagerduty", ROUTING_KEY, "--events-url", pagerduty.url, *flags).status == 0
    assert cli("alerts", "ls").rows[0][3] == severity


def test_adding_a_pagerduty_channel_sends_and_resolves_a_test_alert(cli: Cli):
    with Receiver(status(202)) as pagerduty:
        assert cli("alerts", "add", "pagerduty", ROUTING_KEY, "--events-url", pagerduty.url).status == 0
    trigger, resolve = bodies(pagerduty)
    assert (trigger["routing_key"], trigger["event_action"]) == (ROUTING_KEY, "trigger")
    assert all(trigger["payload"][field] for field in ("summary", "source", "severity"))
    assert resolve == {"routing_key": ROUTING_KEY, "dedup_key": trigger["dedup_key"], "event_action": "resolve"}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")
@pytest.mark.parametrize(("scheme", "mode"), [("smtp", "starttls"), ("smtps", "tls")])
def test_email_alert_requires_a_trusted_certificate_and_the_right_password(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scheme: str, mode: str
):
    with mail_server(**{mode: self_signed(tmp_path / "mail.pem")}) as mail:
        added = cli(
            "alerts", "add", "email", f"{scheme}://ann:p%40ss%2Fword@{mail.address}", *TO, "--from", "relet@example.com"
        )
        assert "CERTIFICATE_VERIFY_FAILED" in added.err
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "mail.pem"))
        assert cli("alerts", "test", "email").status == 0
        assert "535" in cli("alerts", "add", "email", f"{scheme}://ann:wrong@{mail.address}", *TO).err
    (message,) = mail.messages
    assert (message["From"], message["To"]) == ("relet@example.com", "ops@example.com")
    assert message["Subject"].startswith("[Relet localhost] Info: this is a test alert")


def test_email_alert_is_sent_without_tls_only_if_the_url_explicitly_allows_it(cli: Cli):
    with mail_server() as mail:
        assert "offers no STARTTLS" in cli("alerts", "add", "email", f"smtp://{mail.address}", *TO).err
        partly = cli("alerts", "add", "email", f"smtp+insecure://{mail.address}", *TO, "--to", "gone@example.com")
    assert "refused gone@example.com" in partly.err
    assert len(mail.messages) == 1


def test_alert_is_not_sent_to_a_private_address_unless_it_is_allowed(cli: Cli, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.delenv("RELET_WEBHOOK_ALLOW")
    with Receiver() as service:
        for channel in (("slack", service.url), ("email", f"smtp://127.0.0.1:{service.port}", *TO)):
            error = cli("alerts", "add", *channel).err
            assert "failed: 127.0.0.1 is not a public address" in error
            assert "webhook_allow" in error
    assert service.connections == 0


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (f"slack hooks.invalid/{SECRET}", "must begin with https://"),
        (f"pagerduty {SECRET}", "32 letters and digits"),
        ("email smtp://mail.invalid", "needs a recipient"),
        ("email smtp://mail.invalid --to ops", "not an e-mail address"),
        (f"email smtp://ann:{SECRET}/x@mail.invalid --to a@b", "percent-encode"),
        (f"email smtp+insecure://ann:{SECRET}@mail.invalid --to a@b", "unencrypted"),
        ("slack https://hooks.invalid --to a@b", "an e-mail channel has recipients"),
        ("slack https://hooks.invalid --dashboard jobs.example", "dashboard address"),
    ],
)
def test_invalid_alert_channel_is_refused(cli: Cli, arguments: str, complaint: str):
    refused = cli("alerts", "add", *arguments.split(), "--no-test")
    assert (refused.status, complaint in refused.err, SECRET in refused.err) == (2, True, False)


@pytest.mark.slow
@pytest.mark.parametrize(("process", "key"), [("worker", "queue_paused:mail"), ("web", "no_worker")])
def test_either_a_worker_or_the_web_server_alone_can_send_alerts(
    tmp_path: Path, process: str, key: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("RELET_ALERT_AFTER", "1s")
    with App(f"sqlite:///{tmp_path}/relet.db") as app, Receiver() as chat, closing(app.open_store()) as store:
        app.task(name="work", queue="mail")(lambda: None).enqueue()
        if process == "worker":
            app.queues["mail"].pause()
        app.alerts.add("slack", chat.url)
        until(lambda: any(problem.alert for problem in app.status().problems))
        # Record the problem as seen long ago, to skip the wait before its alert.
        store.claim_alert_channel("slack", bytes(16), 0)
        store.save_alert_state("slack", bytes(16), AlertState(first_seen={key: 0}), 0)
        with app.worker() if process == "worker" else relet_web(app, tmp_path):
            until(lambda: app.alerts.list()[0].delivered_at, 120)
            until(lambda: all(thread.name != "relet-alerts" for thread in threading.enumerate()), 120)
    assert ("queue mail is paused" if process == "worker" else "no worker is running") in chat_entries(chat)[0]
