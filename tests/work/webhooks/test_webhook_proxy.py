"""Send alerts and webhooks through an HTTP proxy, to a receiver whose name only the proxy can resolve."""

import asyncio
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from relet.clock import SECOND, SystemClock
from relet.errors import SettingsError
from relet.outbound.http_post import PostResult, WebhookPoster
from relet.rules.webhooks.webhook import may_proxy, webhook_of
from relet.settings import Settings
from relet.store.port.webhooks import DeliveryAttemptRow
from tests.cli.conftest import Cli, cli  # noqa: F401  a fixture
from tests.problems.services import chat_entries, self_signed
from tests.support.programs import missing_program, require_program
from tests.support.receiver import Receiver, first, silent, status
from tests.support.sqlite import put_database
from tests.support.up import free_port
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox

HOST = "receiver.test"
PASSWORD = "Xk29sPq81LmZa77"
SECRET = "whsec_" + "A" * 32

StartProxy = Callable[..., str]


@pytest.fixture(autouse=True)
def no_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve only addresses and localhost, as on a server without access to the internet."""
    real = socket.getaddrinfo

    def resolve(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
        if host == "localhost":
            return real(host, port, *args, **kwargs)
        return real(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.fixture
def tinyproxy(tmp_path: Path) -> Iterator[StartProxy]:
    """Return a function that starts tinyproxy with more lines of configuration, and returns its URL."""
    program = require_program("tinyproxy")
    library = next(Path("/usr/lib").glob("*/libnss_wrapper.so"), None) or missing_program("libnss-wrapper is missing")
    (tmp_path / "hosts").write_text(f"127.0.0.1 {HOST}\n")
    env = {**os.environ, "LD_PRELOAD": str(library), "NSS_WRAPPER_HOSTS": str(tmp_path / "hosts")}

    def start(*lines: str) -> str:
        port = free_port()
        config = tmp_path / "tinyproxy.conf"
        config.write_text("\n".join((f"Port {port}", "Listen 127.0.0.1", f"BasicAuth ann {PASSWORD}", *lines, "")))
        process = stack.enter_context(subprocess.Popen([program, "-d", "-c", config], env=env))
        stack.callback(process.kill)
        until(lambda: is_listening(port))
        return f"http://ann:{PASSWORD}@127.0.0.1:{port}"

    with ExitStack() as stack:
        yield start


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def address_of(proxy: Receiver) -> str:
    return f"http://ann:{PASSWORD}@127.0.0.1:{proxy.port}"


def send(url: str, proxy: str, allowed: tuple[str, ...] = (), timeout_us: int = 20 * SECOND) -> PostResult:
    result = asyncio.run(WebhookPoster(allowed, timeout_us, SystemClock()).send(url, {}, b"{}", proxy))
    assert PASSWORD not in repr(result)
    return result


def finished_attempts(sandbox: Sandbox) -> list[DeliveryAttemptRow]:
    insights = sandbox.store.insights
    return [one for row in insights.deliveries() for one in insights.delivery_attempts(row.id) if one.took_us]


@pytest.mark.system
@pytest.mark.parametrize("scheme", [pytest.param("https", marks=pytest.mark.smoke), "http"])
def test_alert_reaches_a_receiver_that_only_the_proxy_can_resolve(
    cli: Cli,  # noqa: F811  the imported fixture
    tinyproxy: StartProxy,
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
    assert "the proxy" in cli("alerts", "test", "slack").err
    for command in ("alerts test slack", "alerts ls --json", "audit --json", "status", "doctor"):
        assert PASSWORD not in repr(cli(*command.split()))


@pytest.mark.system
def test_webhook_uses_the_proxy_but_a_notify_url_does_not(sandbox: Sandbox, tinyproxy: StartProxy) -> None:
    with Receiver() as receiver:
        url = f"http://{HOST}:{receiver.port}"
        sandbox.store.put_webhook(webhook_of("w", f"{url}/registered", ["job.succeeded"]), SECRET, "ann")
        sandbox.worker(webhook_proxy=tinyproxy())
        tasks.add.options(notify=f"{url}/notify").enqueue(1, 2)
        until(lambda: {one.status for one in finished_attempts(sandbox)} == {200, None})
    assert [message.path for message in receiver.received] == ["/registered"]
    assert all(one.status or "was not found" in one.error for one in finished_attempts(sandbox))


@pytest.mark.system
@pytest.mark.parametrize(("name", "is_trusted"), [(HOST, False), ("other.test", True)])
def test_certificate_is_verified_through_the_proxy(
    tinyproxy: StartProxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, is_trusted: bool
) -> None:
    with Receiver(tls=self_signed(tmp_path / "receiver.pem", name)) as receiver:
        if is_trusted:
            monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "receiver.pem"))
        result = send(f"https://{HOST}:{receiver.port}/", tinyproxy())
    assert "CERTIFICATE_VERIFY_FAILED" in result.error
    assert receiver.received == []


@pytest.mark.system
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_missing_proxy_password_is_reported_as_the_failure_of_the_proxy(tinyproxy: StartProxy, scheme: str) -> None:
    with Receiver() as receiver:
        result = send(f"{scheme}://{HOST}:{receiver.port}/", tinyproxy().replace(f"ann:{PASSWORD}@", ""))
    assert result.error.startswith("the proxy answered 407")


@pytest.mark.system
def test_refused_tunnel_is_reported_as_the_failure_of_the_proxy(tinyproxy: StartProxy) -> None:
    with Receiver() as receiver:
        result = send(f"https://{HOST}:{receiver.port}/", tinyproxy("ConnectPort 443"))
    assert (result.status, receiver.connections) == (None, 0)
    assert result.error.startswith("the proxy answered 403")


@pytest.mark.parametrize("host", ["127.0.0.1", "proxy.test"])
def test_unreachable_proxy_is_named(host: str) -> None:
    result = send(f"https://{HOST}/", f"http://ann:{PASSWORD}@{host}:{free_port()}")
    assert result.error.startswith("the proxy cannot be reached: ")


@pytest.mark.slow
def test_silent_proxy_times_out() -> None:
    with Receiver(silent) as proxy:
        result = send(f"https://{HOST}/", address_of(proxy), timeout_us=SECOND)
    assert result.error == "no answer within 1 s (sent through the proxy)"


@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "code"), [("https", 410), ("http", 407)])
def test_refusal_by_the_proxy_is_retried_and_leaves_the_webhook_enabled(
    sandbox: Sandbox, scheme: str, code: int
) -> None:
    with Receiver(first(code)) as proxy:
        sandbox.store.put_webhook(webhook_of("w", f"{scheme}://{HOST}/", ["job.succeeded"]), SECRET, "ann")
        sandbox.worker(webhook_proxy=address_of(proxy))
        tasks.add.enqueue(1, 2)
        until(lambda: len(proxy.received) == 2)
    assert finished_attempts(sandbox)[0].error.startswith(f"the proxy answered {code}")
    assert sandbox.store.insights.webhook("w").active


def test_error_page_that_may_quote_the_proxy_password_is_dropped() -> None:
    with Receiver(status(503, "retry-after: 7", text=PASSWORD)) as proxy:
        result = send(f"http://{HOST}/", address_of(proxy))
    assert result[1:] == (503, "", "7", "the proxy or the receiver failed: answered 503")


def test_percent_encoded_proxy_password_is_decoded() -> None:
    with Receiver() as proxy:
        send(f"http://{HOST}/", f"http://ann:p%40ss%2F@127.0.0.1:{proxy.port}")
    assert proxy.received[0].headers["proxy-authorization"] == "Basic YW5uOnBAc3Mv"  # ann:p@ss/


@pytest.mark.parametrize(
    "host",
    [
        *("127.0.0.1", "127.0.0.1.", "127.1", "2130706433", "0x7f000001", "0177.0.0.1", "127.0.0.0x1", "%3127.0.0.1"),
        *("[::1]", "[::ffff:127.0.0.1]", "[::ffff:7f00:1]", "localhost", "LocalHost.", "app.localhost"),
    ],
)
def test_private_address_is_refused_in_every_notation_despite_the_proxy(host: str) -> None:
    with Receiver() as proxy, Receiver() as receiver:
        result = send(f"http://{host}:{receiver.port}/", address_of(proxy))
    assert (proxy.connections, receiver.connections) == (0, 0)
    assert "no message was sent" in result.error or "was not found" in result.error


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_allowed_private_address_is_reached_directly(host: str) -> None:
    with Receiver() as proxy, Receiver() as receiver:
        result = send(f"http://{host}:{receiver.port}/", address_of(proxy), allowed=("127.0.0.1/32",))
    assert (result.status, proxy.connections, receiver.connections) == (200, 0, 1)


def test_only_host_names_and_public_addresses_may_be_proxied() -> None:
    hosts = ["Hooks.Slack.com", "1password.com.", "localhost.example", "chat", "xn--e1a.xn--p1ai", "8.8.8.8"]
    assert [host for host in (*hosts, "10.0.0.1", "[fd00::1]") if may_proxy(f"https://{host}/")] == hosts


@pytest.mark.parametrize(
    "form",
    [
        *("ann:{}@proxy:3128", "socks5://ann:{}@proxy:1080", "https://ann:{}@proxy:3128", "http://ann:{}"),
        *("http://ann:{}@proxy", "http://ann:{}@proxy:99999", "http://ann:1/{}@proxy:3128", "http://ann:[{}]@proxy:1"),
    ],
)
def test_invalid_proxy_setting_is_refused_without_showing_the_password(form: str) -> None:
    with pytest.raises(SettingsError, match="must have the form http://host:port") as caught:
        Settings.load(env={"RELET_WEBHOOK_PROXY": form.format(PASSWORD)})
    assert PASSWORD not in str(caught.value)
