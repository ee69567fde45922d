"""Send alerts and webhooks through an HTTP proxy, to a receiver whose name only the proxy can resolve."""

from pathlib import Path

import pytest

from tests.cli.conftest import Cli, cli  # noqa: F401  a fixture
from tests.problems.services import chat_entries, self_signed
from tests.support.http_proxy import HOST, PASSWORD, address_of
from tests.support.receiver import Receiver, first
from tests.support.sqlite import put_database
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox

pytestmark = pytest.mark.usefixtures("no_dns")


def finished_attempts(sandbox: Sandbox):
    insights = sandbox.store.insights
    return [one for row in insights.deliveries() for one in insights.delivery_attempts(row.id) if one.took_us]


@pytest.mark.system
@pytest.mark.parametrize("scheme", [pytest.param("https", marks=pytest.mark.smoke), "http"])
def test_alert_reaches_a_receiver_that_only_the_proxy_can_resolve(
    cli: Cli,  # noqa: F811  the imported fixture
    tinyproxy,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    scheme: str,
) -> None:
    put_database(tmp_path / "relet.db")
    proxy = tinyproxy()
    tls = self_signed(tmp_path / "chat.pem", HOST)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "chat.pem"))
    for name in ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"):
        monkeypatch.setenv(name, proxy)
    with Receiver(tls=tls if scheme == "https" else None) as chat:
        assert "was not found" in cli("alerts", "add", "slack", f"{scheme}://{HOST}:{chat.port}/hook").err
        assert chat.connections == 0
        monkeypatch.setenv("RELET_WEBHOOK_PROXY", proxy)
        assert cli("alerts", "test", "slack").status == 0
    assert "test alert" in chat_entries(chat)[0]
    assert "proxy-authorization" not in chat.received[0].headers

    monkeypatch.setenv("RELET_WEBHOOK_PROXY", proxy.replace("ann:", "bob:"))
    refusal = cli("alerts", "test", "slack").err
    assert "the proxy" in refusal
    assert "Check the setting webhook_proxy" in refusal
    for command in ("alerts test slack", "alerts ls --json", "audit --json", "status", "doctor"):
        assert PASSWORD not in repr(cli(*command.split()))


@pytest.mark.system
def test_webhook_uses_the_proxy_but_a_notify_url_does_not(sandbox: Sandbox, tinyproxy) -> None:
    with Receiver() as receiver:
        url = f"http://{HOST}:{receiver.port}"
        tasks.app.webhooks.add(f"{url}/registered", events=["job.succeeded"], name="w")
        sandbox.worker(webhook_proxy=tinyproxy())
        tasks.add.options(notify=f"{url}/notify").enqueue(1, 2)
        until(lambda: {one.status for one in finished_attempts(sandbox)} == {200, None})
    assert [message.path for message in receiver.received] == ["/registered"]
    assert all(one.status or "was not found" in one.error for one in finished_attempts(sandbox))


@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "code"), [("https", 410), ("http", 407)])
def test_refusal_by_the_proxy_is_retried_and_leaves_the_webhook_enabled(
    sandbox: Sandbox, scheme: str, code: int
) -> None:
    with Receiver(first(code)) as proxy:
        tasks.app.webhooks.add(f"{scheme}://{HOST}/", events=["job.succeeded"], name="w")
        sandbox.worker(webhook_proxy=address_of(proxy))
        tasks.add.enqueue(1, 2)
        until(lambda: len(proxy.received) == 2)
    assert finished_attempts(sandbox)[0].error.startswith(f"the proxy answered {code}")
    assert sandbox.store.insights.webhook("w").active
