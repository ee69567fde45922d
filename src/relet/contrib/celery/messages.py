"""Convert between a Celery message and the arguments of a job.

A JSON message is stored as arguments by name, which can be searched, redacted and edited. Any other message is stored
whole, and the job's visible arguments are only a preview of it. Headers that can be derived are left out, and restored
for the worker.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw

from relet.formats.hidden_argument import HIDDEN_ARGUMENT, HiddenArgument, refuse_edited_preview
from relet.formats.moment import to_at
from relet.formats.textsafe import storable_text
from relet.introspection.celery import compression, kombu, kombu_json, serialization

Call = tuple[Sequence[Any], Mapping[str, Any]]


class Route(NamedTuple):
    """Where a message was published. The exchange "" leads to the queue that the key names."""

    exchange: str
    routing_key: str


class Sending(NamedTuple):
    """What `send_task` knows about a message, and a transport cannot read from it."""

    call: Call
    """The arguments. With them, a preview needs no decoding, which `accept_content` may forbid."""
    has_new_id: bool
    related_ids: tuple[str, ...] = ()
    is_member: bool = False
    """Whether the message is part of a group, and so may be written together with others."""
    stays_in_queue: bool = False
    """Whether the message is a retry that keeps the queue and the route of the running task."""


SENDING: ContextVar[Sending] = ContextVar("relet_celery_sending")
NEW_ID = "relet_new_id"
"""The property of a message whose id was unknown until its job existed, so that only a cancel can have revoked it."""

JSON = "application/json"
PREVIEW_CHARS = 200
_STANDARD_TYPES = (JSON, "application/x-python-serialize", "application/x-msgpack", "application/x-yaml")
_NO_CANVAS = '{"callbacks": null, "errbacks": null, "chain": null, "chord": null}'
_BODY = msgspec.json.Decoder(tuple[list[Raw], dict[str, Raw], Raw])
_ARGUMENTS = msgspec.json.Decoder(dict[str, Raw])


class Message(msgspec.Struct):
    """A task message, with its body still serialized."""

    queue: str
    headers: dict[str, Any]
    properties: dict[str, Any]
    body: bytes
    content_type: str = JSON
    encoding: str = "utf-8"
    call: Call = ((), {})
    """The arguments in the body, if this process has sent the message."""
    related_ids: tuple[str, ...] = ()
    """The ids of its relatives in a canvas, if this process has sent the message."""
    sent_to: Route | None = None
    """None if the message was sent straight to its queue."""

    @property
    def route(self) -> Route:
        """The exchange and the routing key that the task sees."""
        return self.sent_to or Route("", self.queue)

    @property
    def run_at(self) -> int | None:
        """The time of the message's countdown or ETA. As in Celery, a time without a zone is in UTC."""
        if not self.headers.get("eta"):
            return None
        eta = datetime.fromisoformat(self.headers["eta"])
        return to_at(eta if eta.tzinfo else eta.replace(tzinfo=UTC), name="eta")

    @property
    def time_limit(self) -> float | None:
        """The hard time limit in seconds."""
        return self.headers.get("timelimit", (None,))[0]

    @property
    def soft_time_limit(self) -> float | None:
        """The soft time limit in seconds."""
        return self.headers.get("timelimit", (None, None))[1]

    def addressed(self, task: str, task_id: str) -> Message:
        """Return the message with the headers that it lacks if a schedule or an operator has created its job."""
        return msgspec.structs.replace(self, headers={"id": task_id, "task": task, "retries": 0} | self.headers)

    def delivered(self, celery: Any, *, again: bool = False) -> Any:
        """Return the message as kombu would deliver it. It refuses to decode what `accept_content` does not list."""
        return kombu.Message(
            self.body,
            content_type=self.content_type,
            content_encoding=self.encoding,
            accept=serialization.prepare_accept_content(celery.conf.accept_content),
            headers=self.headers,
            properties=self.properties,
            delivery_info={**self.route._asdict(), "redelivered": again},
        )


class Envelope(HiddenArgument, omit_defaults=True):
    """The part of a message that is not shown. Its JSON is kept as text, so that editing a job cannot alter it."""

    metadata: str = "[{}, {}]"
    """The headers and the properties."""
    canvas: str = _NO_CANVAS
    positional: tuple[str, ...] = ()
    """The names of the arguments that were passed by position."""
    rest: str = ""
    """The name of the argument that lists the further positional ones, if there are any."""
    body: bytes | None = None
    """The whole body, if the visible arguments are only a preview."""
    content_type: str = JSON
    encoding: str = "utf-8"
    reprs: tuple[str, ...] = ()
    """The kinds of `repr` that the headers lack, because the arguments give them."""
    sent_to: Route | None = None

    def omit_defaults(self) -> None:
        """Replace each text that equals its default with that very object, which msgspec then does not store."""
        for name in ("canvas", "content_type", "encoding"):
            if getattr(self, name) == (default := getattr(_DEFAULT_ENVELOPE, name)):
                setattr(self, name, default)


_DEFAULT_ENVELOPE = Envelope()


class Parameters(NamedTuple):
    """The names for a task's positional arguments."""

    positional: tuple[str, ...] = ()
    rest: str = "args"


@lru_cache(maxsize=4096)
def parameters_of(task: Any) -> Parameters:
    """Return the names of a Celery task's positional parameters."""
    try:
        parameters = inspect.signature(task.run).parameters.values()
    except (AttributeError, TypeError, ValueError):
        return Parameters()
    return Parameters(
        tuple(each.name for each in parameters if each.kind < each.VAR_POSITIONAL),
        next((each.name for each in parameters if each.kind is each.VAR_POSITIONAL), "args"),
    )


def pack(message: Message, task: Any) -> str:
    """Return the stored arguments for a message. `task` is None if this process does not have the task."""
    headers = without_empty_headers(message.headers)
    method = headers.pop("compression", None)
    body = compression.decompress(message.body, method) if method else message.body
    envelope = Envelope(content_type=message.content_type, encoding=message.encoding, sent_to=message.sent_to)
    visible = _split_body(body, parameters_of(task), envelope) if _may_show(message, task) else None
    if visible is None:
        envelope.body = body
        envelope.needs_adapter = True
        visible = envelope.preview = _preview(message, parameters_of(task))
    else:
        envelope.reprs = remove_reprs(headers, body)
    envelope.metadata = kombu_json.dumps([headers, message.properties], separators=(",", ":"))
    envelope.omit_defaults()
    return msgspec.json.encode({**visible, HIDDEN_ARGUMENT: envelope}).decode()


def _may_show(message: Message, task: Any) -> bool:
    """Return whether the arguments can be shown. Without its name, a secret could not be redacted."""
    is_concealed = "argsrepr" in message.properties or "kwargsrepr" in message.properties
    return message.content_type == JSON and not is_concealed and (task is not None or not message.call[0])


def _split_body(body: bytes, parameters: Parameters, envelope: Envelope) -> dict[str, Any] | None:
    """Return the arguments by name, and note the rest in the envelope. Return None if Relet cannot store them so."""
    try:
        msgspec.json.decode(body)  # Celery's JSON allows more, such as NaN.
        args, kwargs, canvas = _BODY.decode(body)
    except (msgspec.MsgspecError, ValueError):
        return None
    named: dict[str, Any] = dict(zip(parameters.positional, args, strict=False))
    envelope.positional = tuple(named)
    if rest := args[len(named) :]:
        envelope.rest = parameters.rest
        named[parameters.rest] = rest
    is_ambiguous = envelope.rest in envelope.positional or kwargs.keys() & {*named, HIDDEN_ARGUMENT}
    if is_ambiguous or not all(map(str.isidentifier, kwargs)) or rb"\u0000" in body:
        return None
    envelope.canvas = bytes(canvas).decode()
    # kombu marks a date, a decimal or a UUID with `__type__`.
    envelope.needs_adapter = envelope.canvas != _NO_CANVAS or b'"__type__"' in body
    return named | kwargs


def _preview(message: Message, parameters: Parameters) -> dict[str, Any]:
    # The application's own serializer may encrypt the arguments, so their values must not be shown.
    describe = _summary if message.content_type in _STANDARD_TYPES else _type_name
    args, kwargs = message.call
    preview: dict[str, Any]
    if "argsrepr" in message.properties:
        preview = {"args": _summary(message.properties["argsrepr"])}
    else:
        preview = dict(zip(parameters.positional, map(describe, args), strict=False))
        if rest := args[len(preview) :]:
            preview[parameters.rest] = [_type_name(value) for value in rest]
    if "kwargsrepr" in message.properties:
        return preview | {"kwargs": _summary(message.properties["kwargsrepr"])}
    return preview | {name: describe(value) for name, value in kwargs.items() if str(name).isidentifier()}


def _type_name(value: object) -> str:
    return f"<{type(value).__name__}>"


def _summary(value: object) -> Any:
    if type(value) is str:
        return storable_text(value, PREVIEW_CHARS) if len(value) <= PREVIEW_CHARS else f"<{len(value):,} characters>"
    if type(value) is float or type(value) is int:
        return value if abs(value) < 2**53 else _type_name(value)
    return value if value is None or type(value) is bool else _type_name(value)


def unpack(stored: str, queue: str) -> Message:
    """Return the message for a job's stored arguments. It has no headers if Celery has not sent the job.

    Raises PayloadError if a preview was edited.
    """
    named = _ARGUMENTS.decode(stored)
    envelope = msgspec.json.decode(named.pop(HIDDEN_ARGUMENT, b"{}"), type=Envelope)
    if envelope.body is not None:
        refuse_edited_preview(stored)
    body = envelope.body or _join_body(named, envelope)
    loads = kombu_json.loads if "__type__" in envelope.metadata else json.loads  # kombu's is much slower.
    headers, properties = loads(envelope.metadata)
    headers = restore_headers(headers, envelope.reprs, body)
    return Message(queue, headers, properties, body, envelope.content_type, envelope.encoding, sent_to=envelope.sent_to)


def _join_body(named: dict[str, Raw], envelope: Envelope) -> bytes:
    args: list[Raw] = []
    for name in envelope.positional:
        if name not in named:  # An operator has removed it, so the later ones are passed by name.
            break
        args.append(named.pop(name))
    if envelope.rest in named:
        args += msgspec.json.decode(named.pop(envelope.rest), type=list[Raw])
    return msgspec.json.encode([args, named, Raw(envelope.canvas)])


def plain_message(queue: str, call: Call) -> Message:
    """Return a JSON message without headers. Raises TypeError if the arguments are not JSON."""
    body = f"[{kombu_json.dumps(call[0])}, {kombu_json.dumps(call[1])}, {_NO_CANVAS}]"
    return Message(queue, {}, {}, body.encode(), call=call)


def node_name(worker: str) -> str:
    """Return the name by which Celery addresses a Relet worker. A name such as `mail@box` already is one."""
    return worker if "@" in worker else f"celery@{worker}"


# ── Headers that can be derived ───────────────────────────────────────────────────────────────────────────────────────
MAX_REPR_CHARS = 1024
"""Celery's own limit. It also applies to the `repr` of arguments that an operator has edited."""

_EMPTY_HEADERS = dict.fromkeys(("shadow", "eta", "expires", "group", "group_index", "parent_id", "stamped_headers"))
_REPRS: dict[str, tuple[str, Callable[[list[Any], dict[str, Any]], str]]] = {
    "tuple": ("argsrepr", lambda args, _: repr(tuple(args))),
    "list": ("argsrepr", lambda args, _: repr(args)),
    "dict": ("kwargsrepr", lambda _, kwargs: repr(kwargs)),
}
"""The header and the function for each kind of `repr`. The names are stored."""
_CALL = msgspec.json.Decoder(tuple[list[Any], dict[str, Any], msgspec.Raw])


def without_empty_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers, except for those of Celery's own that have no value.

    Celery reads an empty header and a missing one alike.
    """
    return {name: value for name, value in headers.items() if value is not None or name not in _EMPTY_HEADERS}


def remove_reprs(headers: dict[str, Any], body: bytes) -> tuple[str, ...]:
    """Remove the headers that only repeat the arguments in this JSON body, and return their kinds.

    Only a header that equals the plain `repr` of the arguments is left out, because the worker can restore that one.
    """
    args, kwargs, _ = _CALL.decode(body)
    removed: list[str] = []
    for kind, (name, make_repr) in _REPRS.items():
        text = headers.get(name)
        # Celery ends a shortened text with dots. The check spares large arguments their `repr`.
        is_whole = isinstance(text, str) and len(text) <= MAX_REPR_CHARS and "..." not in text[-16:]
        if is_whole and text == make_repr(args, kwargs):
            del headers[name]
            removed.append(kind)
    return tuple(removed)


def restore_headers(headers: dict[str, Any], reprs: Sequence[str], body: bytes) -> dict[str, Any]:
    """Return the headers as they were sent. `reprs` are the kinds that `remove_reprs` has returned."""
    if "id" not in headers:  # Celery has not sent this job.
        return headers
    restored = _EMPTY_HEADERS | headers
    if reprs:
        args, kwargs, _ = _CALL.decode(body)
        for name, make_repr in map(_REPRS.__getitem__, reprs):
            restored[name] = make_repr(args, kwargs)[:MAX_REPR_CHARS]
    return restored
