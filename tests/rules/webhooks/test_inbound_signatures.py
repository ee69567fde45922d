"""Test how the signature headers of an incoming webhook are read."""

import base64
import hmac
from datetime import UTC, datetime

import pytest
from standardwebhooks import Webhook

from relet.errors import DefinitionError
from relet.rules.webhooks.inbound import Forged, key_of, verify_request

SECRET = "Xk29sPq81LmZ7vTb40RwYc63"
KEYS = [key_of(SECRET, "plain")]
NOW_S = 1_700_000_000


def sign(signed: bytes) -> str:
    return hmac.digest(SECRET.encode(), signed, "sha256").hex()


def test_github_events_without_a_delivery_id_are_told_apart_by_their_body() -> None:
    first, repeated, other = (
        verify_request(
            "github", KEYS, {"x-hub-signature-256": f"sha256={sign(body)}"}, body, NOW_S, known_by="delivery"
        ).key
        for body in (b"[1]", b"[1]", b"[2]")
    )
    assert first == repeated != other


def test_stripe_signature_header_is_accepted_with_its_fields_in_reverse_order() -> None:
    body = b'{"id": "evt_1"}'
    header = f"v1={sign(b'%d.%s' % (NOW_S, body))},t={NOW_S}"
    assert verify_request("standard", KEYS, {"stripe-signature": header}, body, NOW_S).id == "evt_1"


def test_slack_signature_without_the_v0_prefix_is_rejected() -> None:
    body = b'{"event_id": "Ev1"}'
    signature = sign(b"v0:%d:%s" % (NOW_S, body))
    headers = {"x-slack-request-timestamp": str(NOW_S), "x-slack-signature": f"v0={signature}"}
    assert verify_request("standard", KEYS, headers, body, NOW_S).id == "Ev1"
    with pytest.raises(Forged):
        verify_request("standard", KEYS, headers | {"x-slack-signature": signature}, body, NOW_S)


def test_timestamp_that_is_too_long_to_parse_is_refused() -> None:
    with pytest.raises(Forged, match="timestamp"):
        verify_request("standard", KEYS, {"stripe-signature": f"t={'9' * 5000},v1=00"}, b"{}", NOW_S)


@pytest.mark.parametrize("prefix", ["whsec_", ""])
@pytest.mark.parametrize("key", [b"k" * 32, b"k" * 25, b"\xfb\xff" * 16], ids=["one sign", "two signs", "symbols"])
def test_standard_secret_verifies_without_its_padding(prefix: str, key: bytes) -> None:
    padded = prefix + base64.b64encode(key).decode()
    for secret in (padded, padded[:-1], padded.rstrip("=")):
        signature = Webhook(secret).sign("msg_1", datetime.fromtimestamp(NOW_S, UTC), "{}")
        headers = {"webhook-id": "msg_1", "webhook-timestamp": str(NOW_S), "webhook-signature": signature}
        keys = [key_of(secret, "standard")]
        assert verify_request("standard", keys, headers, b"{}", NOW_S).id == "msg_1"
        with pytest.raises(Forged):
            verify_request("standard", keys, headers, b"[]", NOW_S)


def test_short_key_is_not_used_because_its_padding_is_missing() -> None:
    assert key_of("whsec_abcdefghijklmno", "standard").standard == (b"whsec_abcdefghijklmno",)
    with pytest.raises(DefinitionError, match="only 11 bytes"):
        key_of("whsec_abcdefghijklm+o", "standard")
