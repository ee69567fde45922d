"""Verify the signatures of incoming webhooks, and identify their events so that duplicates can be dropped.

Some senders sign the event's id (Standard Webhooks 1.0, Stripe, Slack), and duplicates are then recognized by that id.
For other senders, duplicates are recognized by the request body. An unsigned id is not trusted, because an attacker
could change it to replay a captured request as a new event. This module does no I/O.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

import msgspec

from relet.errors import DefinitionError, Refused

Style = Literal["standard", "github", "plain"]
"""How an incoming webhook request is signed.

- standard: The signature also covers the message's id or timestamp. Relet detects the format from the headers: Standard
  Webhooks 1.0, Svix, Stripe or Slack.
- github: The signature is in `X-Hub-Signature-256`.
- plain: One header holds the HMAC-SHA256 of the body, as hex or base64.
"""
KnownBy = Literal["body", "delivery"]
"""The method for detecting duplicate webhooks if the signature covers only the body.

"body" compares the request bodies. "delivery" compares the sender's delivery ids, which are not signed.
"""

STYLES: tuple[Style, ...] = ("standard", "github", "plain")
TOLERANCE_S = 5 * 60
"""The maximum difference between a webhook's signed timestamp and the local clock.

The Standard Webhooks specification names no value. Stripe's libraries and Slack's page "Verifying requests from Slack"
both use 5 minutes.
"""
MIN_SECRET_BYTES = 16
PLAIN_HEADER = "x-signature"
PREFIX = "whsec_"


class InboundEvent(msgspec.Struct, frozen=True):
    """A received webhook event whose signature has been verified."""

    key: str
    """The deduplication key, which is the same for every delivery of the same event."""
    id: str
    """The sender's id for the event, or an empty string if it has none."""
    type: str
    """The event type, or an empty string if the request does not specify one."""


class Forged(Refused):
    """Raised for a request whose signature is missing, wrong or too old. Nothing was enqueued."""


class SenderKey(msgspec.Struct, frozen=True):
    """A webhook sender's signing secret, in the two forms that senders use as the HMAC key: as written, and decoded."""

    raw: bytes
    """The bytes of the secret as written, without decoding.

    Stripe and Slack use these as the HMAC key. Stripe does so even though its secrets begin with `whsec_`.
    """
    standard: tuple[bytes, ...]
    """The HMAC keys to try for a request in the Standard Webhooks format.

    That format expects a base64 secret, and uses the decoded bytes as the key. If the secret lacks the usual prefix
    `whsec_`, Relet cannot tell whether it is base64 or plain text. It then tries the secret both decoded and as
    written.
    """


def key_of(secret: str, style: Style) -> SenderKey:
    """Derive the HMAC keys from a secret.

    Raises DefinitionError if the secret is malformed or short enough to guess.
    """
    raw = secret.encode()
    text = secret.removeprefix(PREFIX)
    decoded = _from_base64(text)
    # A Stripe secret also begins with whsec_, but need not be base64. It can look like base64 that lacks its padding.
    may_be_stripes = text.isalnum() and (decoded is None or len(text) % 4 != 0)
    if style != "standard" or not secret.startswith(PREFIX) or may_be_stripes:
        keys = (raw,) if decoded is None or len(decoded) < MIN_SECRET_BYTES else (raw, decoded)
    elif decoded is not None:
        keys = (decoded,)
    else:
        raise DefinitionError(
            f"The webhook secret begins with {PREFIX} but the rest is not base64. Copy it again from the sender."
        )
    if len(keys[0]) < MIN_SECRET_BYTES:
        raise DefinitionError(
            f"The webhook secret has only {len(keys[0])} bytes and can be guessed. Use at least {MIN_SECRET_BYTES} "
            "bytes."
        )
    return SenderKey(raw, keys)


def _from_base64(text: str) -> bytes | None:
    """Decode base64, whose padding may be missing, as the reference library of Standard Webhooks allows."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        return None


def verify_request(
    style: Style,
    keys: Sequence[SenderKey],
    headers: Mapping[str, str],
    body: bytes,
    now_s: int,
    header: str = PLAIN_HEADER,
    known_by: KnownBy = "body",
) -> InboundEvent:
    """Verify a request's signature and return its event. Header names must be in lower case. Raises Forged."""
    if style == "standard":
        return _verify_standard(keys, headers, body, now_s)
    if style == "github":
        signature = headers.get("x-hub-signature-256", "")
        delivery = headers.get("x-github-delivery", "")
        _check_signature(
            (key.raw for key in keys),
            body,
            [signature.removeprefix("sha256=")] if signature.startswith("sha256=") else [],
        )
        key = delivery if known_by == "delivery" and delivery else _digest(body)
        return InboundEvent(key, delivery, headers.get("x-github-event", ""))
    _check_signature((key.raw for key in keys), body, [headers.get(header, "").removeprefix("sha256=")])
    return InboundEvent(_digest(body), "", headers.get("x-event-type", ""))


def _verify_standard(keys: Sequence[SenderKey], headers: Mapping[str, str], body: bytes, now_s: int) -> InboundEvent:
    if "stripe-signature" in headers:
        return _verify_stripe(keys, headers["stripe-signature"], body, now_s)
    if "x-slack-signature" in headers:
        return _verify_slack(keys, headers, body, now_s)
    # Svix uses the same scheme with its own header names (docs.svix.com, "Verifying webhooks manually").
    prefix = "svix" if "svix-id" in headers and "webhook-id" not in headers else "webhook"
    event_id = headers.get(f"{prefix}-id", "")
    at = headers.get(f"{prefix}-timestamp", "")
    if not event_id:
        raise Forged(
            "The request has no webhook-id header and no Svix, Stripe or Slack signature. Nothing was enqueued. "
            'If the sender signs only the body, set style="github" or style="plain".'
        )
    # Refuse ids with dots. The signed text is "id.time.body", so dots could give two events the same signature.
    if "." in event_id:
        raise Forged("The webhook-id contains a dot, which Standard Webhooks forbids. Nothing was enqueued.")
    _check_time(at, now_s)
    signatures = [
        candidate.removeprefix("v1,")
        for candidate in headers.get(f"{prefix}-signature", "").split()
        if candidate.startswith("v1,")
    ]
    _check_signature((form for key in keys for form in key.standard), f"{event_id}.{at}.".encode() + body, signatures)
    return InboundEvent(event_id, event_id, "")


def _verify_stripe(keys: Sequence[SenderKey], header: str, body: bytes, now_s: int) -> InboundEvent:
    """Verify a request from Stripe (docs.stripe.com/webhooks, "Verify manually").

    The header is `t=TIME,v1=HEX`, with one `v1` signature of "TIME.BODY" per active secret. A retry has a new
    signature, so the event is identified by the id in its body.
    """
    parts = [part.strip().partition("=") for part in header.split(",")]
    at = next((value for name, _, value in parts if name == "t"), "")
    _check_time(at, now_s)
    _check_signature(
        (key.raw for key in keys), f"{at}.".encode() + body, [value for name, _, value in parts if name == "v1"]
    )
    return _event_from_body(body, "id")


def _verify_slack(keys: Sequence[SenderKey], headers: Mapping[str, str], body: bytes, now_s: int) -> InboundEvent:
    """Verify Slack's `v0=HEX` signature of "v0:TIME:BODY" (api.slack.com, "Verifying requests from Slack")."""
    at = headers.get("x-slack-request-timestamp", "")
    signature = headers["x-slack-signature"]
    _check_time(at, now_s)
    _check_signature(
        (key.raw for key in keys),
        f"v0:{at}:".encode() + body,
        [signature.removeprefix("v0=")] if signature.startswith("v0=") else [],
    )
    return _event_from_body(body, "event_id")


def _event_from_body(body: bytes, id_field: str) -> InboundEvent:
    """Build an event whose id is the JSON field `id_field`. Without that field, a hash of the body identifies it."""
    document = _json_object(body)
    event_id = document.get(id_field)
    kind = document.get("type")
    sender_id = event_id if isinstance(event_id, str) else ""
    return InboundEvent(sender_id or _digest(body), sender_id, kind if isinstance(kind, str) else "")


def challenge_of(headers: Mapping[str, str], body: bytes) -> str | None:
    """If this is Slack's "url_verification" request, return the challenge text to send back. Otherwise return None."""
    document = _json_object(body) if "x-slack-signature" in headers else None
    if not document or document.get("type") != "url_verification":
        return None
    return str(document.get("challenge", ""))


def _json_object(body: bytes) -> Mapping[str, Any]:
    try:
        return msgspec.json.decode(body, type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return {}


def _check_time(at: str, now_s: int) -> None:
    if not at.isdecimal() or len(at) > 12 or abs(now_s - int(at)) > TOLERANCE_S:
        raise Forged(
            f"The request's signed timestamp is missing or more than {TOLERANCE_S // 60} minutes off. "
            "Nothing was enqueued."
        )


def _digest(body: bytes) -> str:
    # Imported here because hashlib loads OpenSSL, which a program that only enqueues does not need.
    from hashlib import sha256

    return sha256(body).hexdigest()


def _check_signature(keys: Iterable[bytes], signed: bytes, signatures: Sequence[str]) -> None:
    """Raise Forged unless one of the signatures matches one of the keys.

    All pairs are compared to avoid timing leaks.
    """
    import hmac

    is_valid = False
    for key in keys:
        expected = hmac.new(key, signed, "sha256").digest()
        forms = (expected.hex().encode(), base64.b64encode(expected))
        for candidate in signatures:
            is_valid |= any(hmac.compare_digest(form, candidate.encode("utf-8", "replace")) for form in forms)
    if not is_valid:
        raise Forged(
            "The signature is missing or wrong. Nothing was enqueued. Check that both sides use the same secret."
        )
