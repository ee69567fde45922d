"""Webhooks: addresses, signatures and bodies."""

import json
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv6Address
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from standardwebhooks import Webhook as Verifier

from relet.clock import HOUR
from relet.errors import UsageError
from relet.rules.webhooks.webhook import (
    BODY_BYTES,
    GIVE_UP_US,
    RETRY,
    Secret,
    WebhookEvent,
    body_of,
    checked_events,
    checked_secret,
    checked_url,
    headers,
    is_allowed_address,
    live_secrets,
    parse_networks,
    rotate_secrets,
    secret_of,
    signature,
    url_problem,
    webhook_of,
)

raws = st.binary(min_size=24, max_size=64)


@pytest.mark.slow
@given(raw=raws, body=st.text(max_size=200))
def test_independent_library_can_verify_our_webhook_signature(raw: bytes, body: str) -> None:
    now = int(datetime.now(UTC).timestamp() * 1e6)
    text = json.dumps({"type": body})
    sent = headers((Secret(secret_of(raw)),), bytes(16), now, text.encode(), "standard")
    assert Verifier(secret_of(raw)).verify(text, sent) == {"type": body}


def test_signature_matches_standard_webhooks_test_vector() -> None:
    """From the specification's own reference tests."""
    secret = Secret("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    at_s = 1614265330
    signed = signature((secret,), "msg_p5jXN8AQM9LWM0D4loKWxJek", at_s, b'{"test": 2432232314}')
    assert signed == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


@pytest.mark.parametrize("text", ["", "whsec_", "whsec_AAAA", "whsec_" + "!" * 32, "whsec_" + "A" * 100])
def test_short_or_invalid_secret_is_refused_without_revealing_it(text: str) -> None:
    with pytest.raises(UsageError) as refused:
        checked_secret(text)
    assert not text.removeprefix("whsec_") or text not in str(refused.value)


def test_old_signing_secret_keeps_its_expiry_when_secrets_are_rotated_again() -> None:
    one, two, three = (secret_of(bytes([n]) * 24) for n in range(3))
    first = rotate_secrets((Secret(one),), two, 0, HOUR)
    second = rotate_secrets(first, three, HOUR // 2, 10 * HOUR)
    assert second == (Secret(three), Secret(two, HOUR // 2 + 10 * HOUR), Secret(one, HOUR))
    assert live_secrets(second, HOUR) == (Secret(three), Secret(two, HOUR // 2 + 10 * HOUR))
    assert rotate_secrets(second, one, 2 * HOUR, 0) == (Secret(one),)


REFUSED = [
    *("file:///etc/passwd", "ftp://example.com/", "gopher://example.com/", "//example.com/", "example.com", "https://"),
    *(
        "https://ann@example.com/",
        "https://ann:pw@example.com/",
        "https://example.com\\@inside/",
        "https://example.com/#a",
    ),
    *("http://example.com:25/", "http://example.com:22/", "http://example.com:6379/", "http://example.com:0/"),
    *(
        "http://example.com:99999/",
        "http://[::1/",
        "http://example.com/\r\nx: y",
        "http://example.com/ a",
        "http://exämple.com",
    ),
    "http://example.com/" + "a" * 3000,
]


@pytest.mark.parametrize("url", REFUSED)
def test_invalid_url_or_url_with_credentials_is_refused(url: str) -> None:
    with pytest.raises(UsageError):
        checked_url(url)


@pytest.mark.slow
@given(st.text(max_size=50))
@example("\x00")
def test_accepted_webhook_url_never_contains_control_characters_or_a_user_name(text: str) -> None:
    try:
        url = checked_url(f"https://example.com/{text}")
    except UsageError:
        return
    assert url.isprintable()
    assert "@" not in url.split("/")[2]


INSIDE = [
    *(
        "127.0.0.1",
        "10.1.2.3",
        "172.16.0.1",
        "192.168.1.1",
        "169.254.169.254",
        "100.64.0.1",
        "0.0.0.0",
        "255.255.255.255",
    ),
    *(
        "224.0.0.1",
        "240.0.0.1",
        "192.0.2.1",
        "198.18.0.1",
        "::1",
        "::",
        "fe80::1",
        "fe80::1%eth0",
        "fc00::1",
        "fd00:ec2::254",
    ),
    *(
        "ff02::1",
        "fec0::1",
        "::ffff:127.0.0.1",
        "::ffff:169.254.169.254",
        "::ffff:10.0.0.1",
        "::127.0.0.1",
        "64:ff9b::7f00:1",
    ),
    *(
        "192.0.0.192",
        "168.63.129.16",
        "3fff::1",
        "2001:4860::5efe:7f00:1",
        "2001:4860::200:5efe:a9fe:a9fe",
        "64:ff9b::a9fe:a9fe",
        "64:ff9b:1::1",
        "2002:7f00:1::",
        "2002:a9fe:a9fe::1",
        "2001:db8::1",
        "not an address",
        "127.1",
        "",
    ),
]


@pytest.mark.parametrize("text", INSIDE)
def test_non_public_addresses_are_blocked(text: str) -> None:
    assert not is_allowed_address(text)


@pytest.mark.parametrize("text", ["1.1.1.1", "8.8.8.8", "2606:4700:4700::1111", "::ffff:1.1.1.1", "64:ff9b::101:101"])
def test_public_addresses_are_allowed(text: str) -> None:
    assert is_allowed_address(text)


@given(st.integers(0, 2**32 - 1).map(IPv4Address))
def test_private_address_embedded_in_ipv6_is_blocked(inner: IPv4Address) -> None:
    carried = (f"::ffff:{inner}", str(IPv6Address((0x2002 << 112) | (int(inner) << 80))), f"64:ff9b::{inner}")
    if not is_allowed_address(str(inner)):
        assert not any(is_allowed_address(text) for text in carried)


@pytest.mark.slow
@given(st.ip_addresses())
def test_every_allowed_webhook_address_is_a_public_ip_address(
    address: IPv4Address | IPv6Address,
) -> None:
    if is_allowed_address(str(address)):
        flaws = (address.is_private, address.is_loopback, address.is_link_local, address.is_multicast)
        assert not any(flaws)


def test_private_network_can_be_allowed_explicitly() -> None:
    allowed = parse_networks(["10.1.0.0/16", " ::1 "])
    assert allowed == ("10.1.0.0/16", "::1/128")
    assert is_allowed_address("10.1.2.3", allowed)
    assert is_allowed_address("::ffff:10.1.2.3", allowed)
    assert is_allowed_address("::1", allowed)
    assert not is_allowed_address("10.2.0.1", allowed)
    with pytest.raises(UsageError):
        parse_networks(["10.1.2.3/16"])


def test_webhook_event_names_are_validated_and_an_asterisk_selects_all_events() -> None:
    assert checked_events(["job.dead", "job.dead", "*"]) == ("*",)
    assert checked_events("job.dead") == ("job.dead",)
    for wrong in ([], ["job.deed"], ["webhook.test"]):
        with pytest.raises(UsageError):
            checked_events(wrong)


def happened() -> WebhookEvent:
    return WebhookEvent(bytes(16), "job.dead", 1_700_000_000_000_000, bytes(16), 3)


def test_oversized_webhook_body_drops_long_fields_and_lists_which_ones_were_dropped() -> None:
    data = {"id": "1", "args": "a" * 15_000, "result": "r" * 15_000, "error": "e"}
    body = body_of(happened(), data, "standard")
    assert len(body) <= BODY_BYTES
    found = json.loads(body)["data"]
    assert (found["result"], found["left_out"], found["args"]) == (None, ["result"], "a" * 15_000)


def test_standard_and_cloudevents_bodies_have_required_fields() -> None:
    standard = json.loads(body_of(happened(), {"id": "1"}, "standard"))
    assert standard == {"type": "job.dead", "timestamp": "2023-11-14T22:13:20Z", "data": {"id": "1"}}
    event = json.loads(body_of(happened(), {"id": "1"}, "cloudevents"))
    assert {"specversion", "id", "source", "type"} <= event.keys()
    assert event["id"] == f"msg_{'0' * 32}"


def test_webhook_is_retried_long_enough_to_outlast_a_weekend_outage() -> None:
    waits = [RETRY.wait_us(failed, Random(1)) for failed in range(1, RETRY.max)]
    friday_evening_to_monday_noon = 66 * HOUR
    assert friday_evening_to_monday_noon < sum(waits) < GIVE_UP_US
    assert waits == sorted(waits)
    assert max(waits) <= 12 * HOUR


def test_webhook_url_with_a_backslash_is_refused() -> None:
    assert "backslash" in url_problem("https://hooks.invalid/in\\orders")


def test_unknown_webhook_format_is_refused() -> None:
    with pytest.raises(UsageError, match="not a webhook format"):
        webhook_of("shop", "https://hooks.invalid/in", ["job.dead"], form="xml")


def test_rotating_to_the_same_webhook_secret_twice_is_idempotent() -> None:
    rotated = rotate_secrets([Secret("old")], "new", now=0, keep_us=100)
    assert rotate_secrets(rotated, "new", now=10, keep_us=100) == (Secret("new"), Secret("old", 100))
