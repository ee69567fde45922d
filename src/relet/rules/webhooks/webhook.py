"""Outgoing webhooks: their subscriptions, message format and signatures. This module does no I/O.

Messages are signed according to Standard Webhooks 1.0.0 (standardwebhooks.com). The `webhook-signature` header has one
HMAC-SHA256 of "id.timestamp.body" per active secret. The id identifies the message, and is the same in every delivery
attempt.

A receiver's IP address must be public, or in an explicitly allowed network. If an IPv6 address embeds an IPv4 address,
the embedded address is checked too.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network
from itertools import count
from typing import Any, Literal, get_args
from urllib.parse import urlsplit

import msgspec

from relet.errors import UsageError
from relet.formats.field_errors import field_error
from relet.formats.moment import time_text
from relet.formats.names import checked_name, queue_name, task_name
from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.job.settlement import Retry
from relet.rules.limits.limits import QueueRule
from relet.runtime.clock import DAY, HOUR, SECOND

QUEUE = "webhooks"
TASK = "webhooks:deliver"
LIMIT = "webhooks:receiver"
"""The names of the queue, the task and the concurrency limit of the jobs that deliver webhook messages.

Each message has its own job. The limit applies to each receiver separately. A team may have a queue of that name too, so
the queue alone identifies neither a delivery nor its worker.
"""

TEST = "webhook.test"
ALL = "*"

DELIVERY_STATES = ("pending", "delivered", "failed", "dropped")

EVENTS: Mapping[str, str] = {
    "job.succeeded": "A job has succeeded.",
    "job.failed": "An attempt of a job has failed; the job may be tried again.",
    "job.dead": "A job has become a dead letter.",
    "job.cancelled": "A job was cancelled, or skipped because of the outcome of a job that it depends on.",
    "job.recovered": "A job was taken back from a worker that had died.",
    "cause.new": "A job failed permanently with a cause that was not seen before.",
    "cause.returned": "A job failed permanently with a cause that had been resolved.",
    "queue.paused": "A queue was paused.",
    "queue.resumed": "A paused queue was resumed.",
    "schedule.disabled": "A schedule or routine was disabled, manually or after repeated failures.",
    "breaker.opened": "A circuit breaker has opened.",
    "breaker.closed": "A circuit breaker has closed.",
    "health.changed": "A queue, a worker or the whole system became healthy or unhealthy.",
}

Format = Literal["standard", "cloudevents"]

BODY_BYTES = 20_000
"""The maximum size of a message body, as Standard Webhooks recommends."""

NAME_BYTES = 100
URL_CHARS = 2_000
PREFIX = "whsec_"
_SECRET_BYTES = (24, 64)
# fmt: off
_BLOCKED_PORTS = frozenset((
    0, 1, 7, 9, 11, 13, 15, 17, 19, 20, 21, 22, 23, 25, 37, 42, 43, 53, 69, 77, 79, 87, 95, 101, 102, 103, 104, 109, 110, 111,
    113, 115, 117, 119, 123, 135, 137, 139, 143, 161, 179, 389, 427, 465, 512, 513, 514, 515, 526, 530, 531, 532, 540, 548, 554,
    556, 563, 587, 601, 636, 989, 990, 993, 995, 1719, 1720, 1723, 2049, 3659, 4045, 5060, 5061, 6000, 6379, 6566, 6665, 6666,
    6667, 6668, 6669, 6697, 11211,
))
# fmt: on
"""Ports of other protocols, to which HTTP must not be sent.

This is the Fetch standard's list plus Redis and memcached.
"""

WAITS = ("5s", "30s", "2m", "10m", "30m", "1h", "2h", "4h", "8h", *("12h",) * 5)
RETRY = Retry(len(WAITS) + 1, backoff=WAITS)
"""The delivery retry policy: fifteen attempts over 76 hours, so a receiver may be down from Friday to Monday.

Standard Webhooks 1.0.0 asks for retries over multiple days ("Deliverability and reliability").
"""
GIVE_UP_US = 5 * DAY
"""The time after which an undelivered webhook message is abandoned.

It is longer than the retry schedule, because circuit breakers, limits and `Retry-After` headers add delays.
"""
DELIVERY_LIMITS = {LIMIT: QueueRule(5)}
"""Limits the concurrent deliveries to one receiver, across all workers."""
SHORTEST_WAIT_US = SECOND
LONGEST_WAIT_US = HOUR
"""A delay that a receiver requests with Retry-After is clamped between `SHORTEST_WAIT_US` and `LONGEST_WAIT_US`."""
ROTATION_US = DAY
"""The time for which messages are also signed with the old secret after a webhook's secret is replaced."""


class Secret(msgspec.Struct, frozen=True, array_like=True):
    """A signing secret and its expiry time. An expiry of None means that it never expires."""

    text: str
    until: int | None = None


class Webhook(msgspec.Struct, frozen=True):
    """A webhook receiver, with its URL and the events that it subscribes to."""

    name: str
    url: str
    events: tuple[str, ...]
    queues: tuple[str, ...] = ()
    """The queues whose job events are sent. An empty tuple means all queues."""
    tasks: tuple[str, ...] = ()
    format: Format = "standard"


class WebhookEvent(msgspec.Struct, frozen=True):
    """The event that a webhook message reports."""

    id: bytes
    event: str
    at: int
    job_id: bytes | None
    epoch: int


def webhook_of(
    name: str,
    url: str,
    events: Iterable[str],
    queues: Iterable[str] = (),
    tasks: Iterable[str] = (),
    form: Format = "standard",
) -> Webhook:
    """Validate the settings of a receiver and return it as a `Webhook`. Raises UsageError."""
    if form not in get_args(Format):
        raise UsageError(f"format={shown(form)} is not a webhook format. Use 'standard' or 'cloudevents'.")
    return Webhook(
        webhook_name(name),
        checked_url(url),
        checked_events(events),
        tuple(sorted({queue_name(queue) for queue in queues})),
        tuple(sorted({task_name(task) for task in tasks})),
        form,
    )


def name_for(url: str, known: Mapping[str, str]) -> str:
    """Generate a name for an unnamed webhook from its host, adding a number if that name is taken.

    `known` maps existing names to their URLs. A URL that is already registered keeps its name.
    """
    for name, address in known.items():
        if address == url:
            return name
    host = urlsplit(url).hostname or ""
    return next(name for n in count(1) if (name := host if n == 1 else f"{host}-{n}") not in known)


def webhook_name(text: str) -> str:
    """Validate and return a webhook name. Raises UsageError."""
    return checked_name("webhook name", text, NAME_BYTES, "name")


def is_sender(tasks: Sequence[str]) -> bool:
    """Return whether a worker with these tasks is the one that Relet starts to deliver webhooks."""
    return tuple(tasks) == (TASK,)


def breaker_of(receiver: str) -> str:
    """Return the name of the circuit breaker that stops deliveries to a failing webhook receiver."""
    return f"webhook:{receiver}"


def checked_events(events: Iterable[str]) -> tuple[str, ...]:
    """Validate the names of the events that a webhook subscribes to, and return them sorted. Raises UsageError.

    If the names include "*", which means all events, only "*" is returned.
    """
    wanted = {events} if isinstance(events, str) else {*events}
    if ALL in wanted:
        return (ALL,)
    if not wanted:
        raise field_error(
            "events", f"A webhook needs at least one event. Choose from {', '.join(EVENTS)}, or * for all."
        )
    for event in sorted(wanted - EVENTS.keys(), key=str):
        close = nearest(event, EVENTS)
        advice = f"did you mean {close!r}?" if close else f"choose from {', '.join(EVENTS)}, or * for all."
        raise field_error("events", f"There is no event {shown(event)} that a webhook can subscribe to; {advice}")
    return tuple(sorted(wanted))


def checked_url(url: str) -> str:
    """Validate and return a webhook URL. Raises UsageError. The host's IP address is checked only when connecting."""
    flaw = url_problem(url)
    if flaw:
        raise field_error("url", f"The webhook address {shown(url)} cannot be used: {flaw}.")
    return url


def url_problem(url: str) -> str | None:
    """Return why messages cannot be sent to this URL, or None if they can."""
    if not isinstance(url, str):  # pyright: ignore[reportUnnecessaryIsInstance]  callers may not use a type checker
        return f"it is of type {type(url).__name__}, and not text. Pass str(url)"
    if not url.isascii() or not url.isprintable() or " " in url:
        return "it is not ASCII text, or contains spaces or control characters"
    if len(url) > URL_CHARS:
        return f"it is longer than {URL_CHARS} characters"
    try:
        parts = urlsplit(url)
        host = parts.hostname
        port = parts.port
    except ValueError as error:
        return f"it cannot be parsed: {error}"
    if parts.scheme not in ("http", "https") or not host:
        return "it must begin with https:// or http:// and a host"
    if "@" in parts.netloc or "\\" in url:
        return "it contains a user name, a password or a backslash"
    if parts.fragment:
        return "it has a fragment, which is never sent to the server"
    return f"port {port} belongs to another protocol" if port in _BLOCKED_PORTS else None


# ── Secrets and signatures ──
def secret_of(raw: bytes) -> str:
    """Format random bytes as a `whsec_` secret."""
    return PREFIX + b64encode(raw).decode()


def checked_secret(text: str) -> str:
    """Validate a user's secret and return it in canonical form. Raises UsageError, whose message omits the secret."""
    try:
        raw = b64decode(text.removeprefix(PREFIX), validate=True)
    except (ValueError, Base64Error):
        raw = b""
    if not _SECRET_BYTES[0] <= len(raw) <= _SECRET_BYTES[1]:
        raise UsageError(
            f"A webhook secret must be the prefix {PREFIX} followed by the base64 of 24 to 64 random bytes. Give a "
            "secret in that form, or omit the secret so that Relet generates one."
        )
    return secret_of(raw)


def live_secrets(secrets: Sequence[Secret], now: int) -> tuple[Secret, ...]:
    """Return the secrets that have not expired, newest first."""
    return tuple(secret for secret in secrets if secret.until is None or secret.until > now)


def rotate_secrets(secrets: Sequence[Secret], new: str, now: int, keep_us: int) -> tuple[Secret, ...]:
    """Return a webhook's signing secrets with `new` added as the first.

    The older secrets are kept, but expire after at most `keep_us`, which gives the receiver time to switch.
    """
    ends = now + keep_us
    kept = [Secret(old.text, ends if old.until is None else min(old.until, ends)) for old in live_secrets(secrets, now)]
    return (Secret(new), *(old for old in kept if old.text != new and keep_us > 0))


def signature(secrets: Sequence[Secret], message: str, at_s: int, body: bytes) -> str:
    """Build the `webhook-signature` header, with one signature per secret."""
    signed = f"{message}.{at_s}.".encode() + body
    return " ".join(f"v1,{_hmac(secret.text, signed)}" for secret in secrets)


def _hmac(secret: str, signed: bytes) -> str:
    import hmac

    key = b64decode(secret.removeprefix(PREFIX))
    return b64encode(hmac.digest(key, signed, "sha256")).decode()


def headers(
    secrets: Sequence[Secret],
    happened_id: bytes,
    now: int,
    body: bytes,
    form: str,
) -> dict[str, str]:
    """Build the HTTP headers of a message. Without secrets, the message is unsigned."""
    message = message_id(happened_id)
    at_s = now // SECOND
    unsigned = {
        "content-type": "application/cloudevents+json" if form == "cloudevents" else "application/json",
        "webhook-id": message,
        "webhook-timestamp": str(at_s),
    }
    return unsigned | ({"webhook-signature": signature(secrets, message, at_s, body)} if secrets else {})


def message_id(delivery_id: bytes) -> str:
    """Return the id of a message, which is the same in every delivery attempt."""
    return f"msg_{delivery_id.hex()}"


# ── The message ──
_LARGE_FIELDS = ("result", "args", "error")
"""The job fields that are dropped from a webhook message, in this order, if its body is too long."""


def body_of(event: WebhookEvent, data: Mapping[str, Any], form: Format, source: str = "") -> str:
    """Build the JSON body of a webhook message.

    If the body is too long, large fields such as the job's result are dropped, and their names are listed in the JSON
    field `left_out`. `source` identifies the store that sends the message.
    """
    fields = dict(data)
    left_out = list[str]()
    while True:
        text = msgspec.json.encode(_envelope(event, fields, form, source), enc_hook=str).decode()
        field = next((name for name in _LARGE_FIELDS if fields.get(name) is not None), None)
        if len(text.encode()) <= BODY_BYTES or field is None:
            return text
        left_out.append(field)
        fields |= {field: None, "left_out": left_out}


def _envelope(event: WebhookEvent, data: Mapping[str, Any], form: Format, source: str) -> dict[str, Any]:
    time = time_text(event.at)
    if form == "standard":
        return {"type": event.event, "timestamp": time, "data": data}
    return {
        "specversion": "1.0",
        "id": message_id(event.id),
        "source": f"/relet/{source}".rstrip("/"),
        "type": f"relet.{event.event}",
        "time": time,
        "datacontenttype": "application/json",
        **({} if event.job_id is None else {"subject": event.job_id.hex()}),
        "data": data,
    }


# ── Allowed addresses ──


Address = IPv4Address | IPv6Address

_EMBEDDING_NETWORKS = (IPv6Network("64:ff9b::/96"), IPv6Network("::/96"))
"""The NAT64 and the deprecated "IPv4-compatible" networks, in which the last 32 bits are an IPv4 address."""
_LOCAL_NAT64 = IPv6Network("64:ff9b:1::/48")
_SITE_LOCAL = IPv6Network("fec0::/10")
_INTERNAL_NETWORKS = tuple(map(ip_network, ("192.0.0.0/24", "168.63.129.16/32", "192.88.99.0/24", "3fff::/20")))
"""Networks to treat as private, although older Python versions or the address registries list them as global.

The first two matter most, because cloud providers use them to serve instance metadata, which includes secrets.
"""
_ISATAP = (0x00005EFE, 0x02005EFE)
"""The markers in bits 64 to 95 of an ISATAP tunnel address (RFC 5214), whose last 32 bits are an IPv4 address."""
_REMOTE_NAME = re.compile(r"([\w-]+\.)*(?!localhost\.?$)[a-z][\w-]*\.?")
"""Matches a host name other than localhost. Its last label begins with a letter, unlike in 127.1 or 0x7f000001."""


def parse_networks(texts: Iterable[str]) -> tuple[str, ...]:
    """Parse networks such as "10.1.0.0/16" or "::1", and return them in canonical form. Raises UsageError."""
    networks: set[str] = set()
    for text in texts:
        try:
            networks.add(str(ip_network(text.strip())))
        except ValueError as error:
            raise UsageError(
                f"{shown(text)} is not a network: {error}. Use a form such as 10.1.0.0/16 or fd00::/8."
            ) from None
    return tuple(sorted(networks))


class Unreachable(Exception):
    """The host name does not resolve to any address that webhooks may be sent to."""


def allowed_addresses(host: str, addresses: list[str], allowed: Sequence[str]) -> list[str]:
    """Return the addresses of a host that may be connected to. Raises Unreachable if there is none."""
    if usable := [address for address in addresses if is_allowed_address(address, allowed)]:
        return usable
    where = host if addresses == [host] else f"{host}, which is {', '.join(addresses[:3])},"
    raise Unreachable(
        f"{where} is not a public address, so no message was sent. To allow it, add it to the setting webhook_allow."
    )


def may_proxy(url: str) -> bool:
    """Return whether a proxy may be used for this URL. Any other host is checked and connected to directly."""
    host = urlsplit(url).hostname or ""
    return is_allowed_address(host) or _REMOTE_NAME.fullmatch(host) is not None


def is_allowed_address(text: str, allowed: Sequence[str] = ()) -> bool:
    """Return whether webhooks may be sent to this IP address."""
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return False
    networks = [ip_network(network) for network in allowed]
    return all(
        _is_public(candidate) or any(candidate in network for network in networks)
        for candidate in _addresses_to_check(address)
    )


def _addresses_to_check(address: Address) -> Iterator[Address]:
    """Yield the IP addresses that must all be allowed before a webhook is sent to `address`.

    An IPv6 address can embed IPv4 addresses, and those are yielded first. `address` itself is yielded too, unless it is
    only an IPv4 address in IPv6 notation (`::ffff:a.b.c.d`).
    """
    embedded = _embedded_ipv4(address)
    if embedded is None:
        yield address
        return
    yield from embedded
    if isinstance(address, IPv6Address) and address.ipv4_mapped is None:
        yield address


def _embedded_ipv4(address: Address) -> tuple[IPv4Address, ...] | None:
    if isinstance(address, IPv4Address):
        return None
    if address.ipv4_mapped is not None:
        return (address.ipv4_mapped,)
    if address.sixtofour is not None:
        return (address.sixtofour,)
    if address.teredo is not None:
        return address.teredo
    tunnelled = int(address) >> 32 & 0xFFFFFFFF in _ISATAP
    if tunnelled or (any(address in carrier for carrier in _EMBEDDING_NETWORKS) and int(address) > 1):
        return (IPv4Address(int(address) & 0xFFFFFFFF),)
    return None


def _is_public(address: Address) -> bool:
    if any(address in network for network in _INTERNAL_NETWORKS):
        return False
    if isinstance(address, IPv6Address):
        if address in _SITE_LOCAL or address in _LOCAL_NAT64:
            return False
        if address in _EMBEDDING_NETWORKS[0]:  # The IPv4 address embedded in a NAT64 address is checked separately.
            return True
    return address.is_global and not address.is_multicast and not address.is_reserved
