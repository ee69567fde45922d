"""Keep a form from overwriting what its user has not seen.

The hidden field `seen_at` holds the time at which the data on the form's page was read. Live updates advance it until
the user begins to fill in the form.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import tzinfo
from typing import Any

from relet.formats.field_errors import field_error
from relet.formats.moment import time_text
from relet.formats.redact import redact
from relet.operations.operation import AnyOperation, Input, Invocation
from relet.operations.perform import audit_subject
from relet.records.admin import HoldInfo
from relet.records.formatting import parse_past_time
from relet.records.record import decode_object
from relet.rules.limits.customer import all_hold_names
from relet.store.port.store import Store
from relet.web.filters import absolute


def change_since(call: Invocation, operation: AnyOperation, params: Input, seen_at: str, zone: tzinfo) -> str:
    """Return a warning that names the latest change to the action's target after `seen_at`, or "" if there is none."""
    subject = audit_subject(call, operation, params)
    since = parse_past_time(seen_at, call.store.now(), name="seen_at")
    if not subject or not since:
        return ""
    for entry in call.store.audits(subject=subject):
        noun, _, verb = entry.act.partition(".")
        if entry.at > since and noun == operation.noun and entry.outcome == "done" and entry.done != 0:
            asked = decode_object(entry.asked)
            reason = asked.get("reason") or asked.get("note")
            change = f"{entry.who} chose “{verb.replace('-', ' ')}” at {absolute(time_text(entry.at), zone)}"
            return redact(f"Your page was out of date. Meanwhile, {change}{f': {reason}' if reason else '.'}")
    return ""


def holds_of(store: Store, fields: Mapping[str, Any]) -> list[HoldInfo]:
    """Return the pause and the throttle of the customer that a form names."""
    field, value = str(fields.get("field", "customer")), str(fields["value"])
    names = {*all_hold_names(field, value), *all_hold_names(field, value.strip())}
    return [HoldInfo.of(hold) for hold in store.insights.holds() if hold.name in names]


def replaced_pause(store: Store, fields: Mapping[str, Any]) -> str:
    """Return a warning if a new pause would replace a customer's pause, or else ""."""
    for hold in holds_of(store, fields):
        if hold.rate is None and not fields.get("rate"):
            return redact(f"This replaces the pause by {hold.created_by}{f': {hold.reason}' if hold.reason else '.'}")
    return ""


def refuse_existing_webhook(store: Store, name: str) -> None:
    """Raise UsageError if the name is in use, because `webhooks.put` would replace that webhook's settings."""
    if store.insights.webhook(name) is not None:
        raise field_error("name", f"a webhook named {name} already exists. Choose another name. Nothing was changed.")
