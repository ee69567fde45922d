"""Test posting to hostile webhook receivers. Time and response size are bounded, and private addresses are blocked."""

import asyncio
import gzip
import socket
from typing import Any

import pytest

from relet.clock import SystemClock
from relet.outbound import http_post
from relet.outbound.http_post import MAX_RESPONSE_BYTES, PostResult, WebhookPoster
from tests.support.receiver import Receiver, Reply, dripping, silent, status
from tests.support.units import SECOND

LOOPBACK = ("127.0.0.0/8", "::1/128")


def send(url: str, allowed: tuple[str, ...] = LOOPBACK, timeout_us: int = 20 * SECOND) -> PostResult:
    return asyncio.run(WebhookPoster(allowed, timeout_us, SystemClock()).send(url, {"webhook-id": "msg_1"}, b"{}"))


def test_posted_webhook_message_arrives_unchanged() -> None:
    with Receiver(status(202, text="thanks")) as receiver:
        answer = send(receiver.url)
    assert (answer.status, answer.text, answer.error) == (202, "thanks", "")
    (received,) = receiver.received
    assert (received.path, received.body, received.headers["webhook-id"]) == ("/hook", b"{}", "msg_1")
    assert received.headers["host"] == f"127.0.0.1:{receiver.port}"


HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n"
TOO_SLOW: dict[str, Reply] = {
    "says nothing": silent,
    "drips a status": dripping(b"HTTP/1.1 2", b"0"),
    "drips a header": dripping(HEAD + b"x-long: ", b"x"),
    "asks for more time": dripping(b"", b"HTTP/1.1 100 Continue\r\n\r\n"),
}


@pytest.mark.slow
@pytest.mark.parametrize("how", TOO_SLOW)
def test_silent_or_slow_receiver_times_out(how: str) -> None:
    with Receiver(TOO_SLOW[how]) as receiver:
        answer = send(receiver.url, timeout_us=SECOND // 2)
    assert answer.status is None
    assert answer.error == "no answer within 0.5 s"


@pytest.mark.slow
def test_status_code_is_still_reported_when_the_response_body_arrives_too_slowly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http_post, "_BODY_TIMEOUT_S", 60)
    with Receiver(dripping(HEAD + b"\r\n", b"x")) as receiver:
        answer = send(receiver.url, timeout_us=3 * SECOND)
    assert (answer.status, answer.error) == (200, "")
    assert set(answer.text) <= {"x"}


def test_huge_response_is_truncated() -> None:
    taken = list[int]()

    def endless(connection: socket.socket, _: int) -> None:
        connection.sendall(HEAD + b"\r\n")
        while True:
            connection.sendall(b"y" * 100_000)
            taken.append(100_000)

    with Receiver(endless) as receiver:
        answer = send(receiver.url, timeout_us=20 * SECOND)
    assert (answer.status, answer.text) == (200, "y" * MAX_RESPONSE_BYTES)
    assert sum(taken) < 20_000_000, "but for what fits into the buffers between the two, nothing more was taken"


@pytest.mark.slow
def test_compressed_response_is_not_decompressed() -> None:
    packed = gzip.compress(b"0" * 50_000_000)

    def reply(connection: socket.socket, _: int) -> None:
        connection.sendall(HEAD + b"content-encoding: gzip\r\ncontent-length: %d\r\n\r\n" % len(packed) + packed)

    with Receiver(reply) as receiver:
        answer = send(receiver.url, timeout_us=20 * SECOND)
    assert (answer.status, answer.text) == (200, packed[:MAX_RESPONSE_BYTES].decode(errors="replace"))


@pytest.mark.slow
@pytest.mark.parametrize("code", [301, 302, 303, 307, 308])
def test_redirect_response_counts_as_a_failure_and_is_not_followed(code: int) -> None:
    with Receiver() as inside, Receiver(status(code, f"location: {inside.url}")) as receiver:
        answer = send(receiver.url)
    assert (answer.status, inside.connections, len(receiver.received)) == (code, 0, 1)
    assert "not followed" in answer.error


@pytest.mark.slow
@pytest.mark.parametrize(
    "url",
    [
        "http://127.0.0.1:{port}/",
        "http://127.1:{port}/",
        "http://2130706433:{port}/",
        "http://0x7f000001:{port}/",
        "http://0:{port}/",
        "http://localhost:{port}/",
        "http://[::ffff:127.0.0.1]:{port}/",
        "http://[::1]:{port}/",
        "http://[::]:{port}/",
    ],
)
def test_loopback_address_is_blocked_in_every_notation(url: str) -> None:
    with Receiver() as receiver:
        answer = send(url.format(port=receiver.port), allowed=())
    assert (answer.status, receiver.connections) == (None, 0)
    assert "no message was sent" in answer.error or "was not found" in answer.error


def test_dns_rebinding_cannot_bypass_address_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each request looks up its host once and connects to the checked address, so DNS cannot swap it in between."""
    lookups: list[str] = []
    real = socket.getaddrinfo

    def resolve(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
        if host != "rebinding.example":
            return real(host, port, *args, **kwargs)
        lookups.append(host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with Receiver() as receiver:
        url = f"http://rebinding.example:{receiver.port}/"
        allowed = send(url, allowed=("127.0.0.1/32",))
        assert (allowed.status, len(lookups), receiver.connections) == (200, 1, 1)
        blocked = send(url, allowed=())
        assert (blocked.status, len(lookups), receiver.connections) == (None, 2, 1)
    assert "127.0.0.1" in blocked.error


def test_host_that_resolves_to_several_ip_addresses_is_contacted_only_at_an_allowed_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with Receiver() as receiver:
        rows = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (a, receiver.port)) for a in ("10.0.0.1", "127.0.0.1")]

        def found(*_args: object, **_more: object) -> list[Any]:
            return rows

        monkeypatch.setattr(socket, "getaddrinfo", found)
        answer = send(f"http://several.example:{receiver.port}/")
    assert (answer.status, receiver.received[0].headers["host"]) == (200, f"several.example:{receiver.port}")


def test_proxy_environment_variables_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    with Receiver() as proxy, Receiver() as receiver:
        for name in ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, proxy.url)
        assert send(receiver.url).status == 200
    assert proxy.connections == 0


def test_non_http_response_or_closed_connection_counts_as_a_failure() -> None:
    def noise(connection: socket.socket, _: int) -> None:
        connection.sendall(b"SSH-2.0-OpenSSH\r\n\r\n")

    def hung_up(_connection: socket.socket, _: int) -> None: ...

    for reply in (noise, hung_up):
        with Receiver(reply) as receiver:
            answer = send(receiver.url)
        assert answer.status is None
        assert answer.error


def test_https_url_fails_if_server_has_no_tls() -> None:
    with Receiver() as receiver:
        answer = send(receiver.url.replace("http:", "https:"), timeout_us=3 * SECOND)
    assert answer.status is None
    assert receiver.received == []


@pytest.mark.parametrize("rest", [b"content-length: 100\r\n\r\nok", b"transfer-encoding: chunked\r\n\r\n2\r\nok\r\n"])
def test_accepted_message_counts_as_delivered_although_the_response_breaks_off(rest: bytes) -> None:
    with Receiver(lambda connection, _: connection.sendall(HEAD + rest)) as receiver:
        answer = send(receiver.url)
    assert (answer.status, answer.text, answer.error) == (200, "ok", "")
