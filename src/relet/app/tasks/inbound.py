"""Incoming webhooks.

`@app.inbound("stripe", secret=…)` creates a job for each event that `POST /hooks/stripe` receives.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from relet.app.tasks.task import Task
from relet.errors import DefinitionError
from relet.formats.names import label_name
from relet.rules.webhooks.inbound import PLAIN_HEADER, STYLES, KnownBy, SenderKey, Style, key_of


class Received(msgspec.Struct, frozen=True):
    """An incoming webhook event: the argument of an `@app.inbound` task."""

    hook: str
    """The name of the webhook endpoint that received the event, as given to `@app.inbound`."""
    id: str
    """The sender's id for the event. Empty if the sender provides none."""
    type: str
    """The type of the event, if a header specifies it."""
    at: datetime
    """The time at which the event was first received."""
    raw: str
    """The exact request body. Bytes that are not valid UTF-8 are replaced with U+FFFD."""
    headers: dict[str, str]
    """The request headers, with names in lower case. Headers that carry credentials are left out."""

    @property
    def data(self) -> Any:
        """The decoded request body, as `json()` returns it.

        This is a property so that templates in task options can use it. For example,
        `order="account:{event.data.account}"` runs the events of each account in order.
        """
        return self.json()

    def json(self) -> Any:
        """Decode the request body as JSON. Raises ValueError if it is not valid JSON.

        By default, GitHub sends an HTML form with the JSON in the field `payload`. For such a form, that field is
        decoded. Any other form is returned as a dictionary of its fields.
        """
        if self.headers.get("content-type", "").partition(";")[0].strip().lower() != _FORM:
            return msgspec.json.decode(self.raw)
        fields = dict(parse_qsl(self.raw, keep_blank_values=True))
        return msgspec.json.decode(fields["payload"]) if "payload" in fields else fields


@dataclass(frozen=True, slots=True)
class InboundHook:
    """An endpoint for incoming webhooks: the task that handles its events, and the keys that verify them."""

    name: str
    task: Task[[Received], Any]
    style: Style
    keys: tuple[SenderKey, ...] = field(repr=False)
    header: str
    known_by: KnownBy
    parameter: str
    """The name of the task's parameter that receives the event."""


def inbound_hook_factory(
    name: str, secret: str | Sequence[str], style: Style, header: str | None, known_by: KnownBy
) -> Callable[[Task[[Received], Any]], InboundHook]:
    """Validate the options of an incoming webhook (`app.inbound`), and return a function that connects it to a task.

    Raises DefinitionError for invalid options and for guessable secrets. The returned function raises DefinitionError
    if the task has no parameter to receive the webhook's event.
    """
    if known_by not in ("body", "delivery") or (known_by == "delivery" and style != "github"):
        raise DefinitionError(
            f'known_by={known_by!r} is not valid for a webhook with style={style!r}. Use known_by="body" to '
            'recognize duplicate requests by their body. With style="github", you can also use known_by="delivery" '
            "to recognize them by GitHub's delivery id."
        )
    if style not in STYLES:
        raise DefinitionError(f"The webhook's signature format style={style!r} is not one of {', '.join(STYLES)}.")
    secrets = [secret] if isinstance(secret, str) else list(secret)
    if not secrets:
        raise DefinitionError(
            f"The incoming webhook {name!r} has no secret, so any sender could enqueue its jobs. "
            "Pass the argument `secret`."
        )
    keys = tuple(key_of(each_secret, style) for each_secret in secrets)
    hook_name = label_name(name)
    signature_header = header or PLAIN_HEADER
    return lambda task: InboundHook(
        hook_name, task, style, keys, signature_header.lower(), known_by, _event_parameter(task)
    )


def _event_parameter(task: Task[[Received], Any]) -> str:
    parameters = list(task._codec.signature.parameters.values())
    if not parameters or any(other.default is other.empty for other in parameters[1:]):
        raise DefinitionError(
            f"{task.name} must take the event as its only required parameter, as in: def {task.fn.__name__}(event: Received)."
        )
    return parameters[0].name


def build_received(
    hook: InboundHook, event_id: str, kind: str, at: datetime, body: bytes, headers: Mapping[str, str]
) -> Received:
    """Build the `Received` event that is passed to the hook's task, without the headers that carry credentials."""
    safe_headers = {name: value for name, value in headers.items() if name not in _CREDENTIALS}
    return Received(hook.name, event_id, kind, at, body.decode("utf-8", "replace"), safe_headers)


_FORM = "application/x-www-form-urlencoded"
_CREDENTIALS = frozenset(("authorization", "cookie", "proxy-authorization"))
