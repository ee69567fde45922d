"""Move the waiting tasks of a Celery application from its old broker into the store.

A message is removed from the broker only after its job is committed. The job has an idempotency key that is made from the
message, so a move that is interrupted in between can be run again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from typing import Any

import msgspec
from msgspec.structs import replace

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.broker_features import known_calls
from relet.contrib.celery.canvas import index_relatives, related_ids
from relet.contrib.celery.history import revoked_key
from relet.contrib.celery.jobs import build_job
from relet.contrib.celery.messages import Message, Route, Sending
from relet.contrib.celery.old_broker import OldBroker, Taken
from relet.contrib.celery.routing import is_broadcast, routed_queue
from relet.contrib.celery.transport import to_message
from relet.errors import UsageError
from relet.formats.textsafe import describe
from relet.introspection.celery import kombu_errors, routes, saferepr
from relet.job.idempotency import key_digest
from relet.job.job import NewJob

BATCH = 100
MAX_REASONS = 5

_BROKER_PROPERTIES = ("application_headers", "content_type", "content_encoding", "body_encoding", "delivery_tag")
"""What a broker's client adds to the properties of a message that it receives."""


class QueueMove(msgspec.Struct):
    """What has become of the messages of one queue."""

    queue: str
    found: int
    """The messages that were waiting when the move began."""
    moved: int = 0
    repeats: int = 0
    """The messages that were only removed, because their jobs already existed."""
    left: int = 0
    """The messages that are still in the broker's queue, including those that have arrived since."""
    refused: Counter[str] = msgspec.field(default_factory=Counter[str])
    """The numbers of the messages that cannot become jobs, by reason."""
    is_foreign: bool = False
    """Whether the queue was left alone, because it has a consumer and none of the application's tasks is routed to it."""


def named_queues(celery: Any) -> list[str]:
    """Return the queues that the application names in its settings, its routes, its tasks and its periodic tasks."""
    named = [*celery.amqp.queues.values(), *(options.get("queue") for _, options in known_calls(celery))]
    names = {str(getattr(queue, "name", queue)) for queue in named if queue and not is_broadcast(queue)}
    return sorted(names | own_queues(celery))


def own_queues(celery: Any) -> set[str]:
    """Return the queues to which the routes send the application's own tasks, as far as that needs no arguments."""
    queues: set[str] = set()
    for name in celery.tasks:
        with suppress(Exception):  # A router function may read the arguments.
            if not is_broadcast(celery.amqp.queues.get(queue := routed_queue(celery, name, ((), {}), {}))):
                queues.add(queue)
    return queues


def has_router_function(celery: Any) -> bool:
    """Return whether code chooses queues, so that `named_queues` may miss some."""
    return not all(isinstance(router, routes.MapRoute) for router in celery.amqp.routes)


def move_queue(bridge: Bridge, broker: OldBroker, move: QueueMove, on_progress: Callable[[], object]) -> None:
    """Move as many messages as `move` has found, and count them in it. Raises StoreError and the broker's errors."""
    remaining = 0 if move.is_foreign else move.found
    try:
        while remaining > 0 and (taken := broker.take(move.queue, min(BATCH, remaining))):
            remaining -= len(taken)
            _move_batch(bridge, broker, move, taken)
            on_progress()
    finally:
        broker.give_back(move.queue)
    move.left = max(broker.count(move.queue), move.refused.total())  # RabbitMQ counts returned messages a little late.


def _move_batch(bridge: Bridge, broker: OldBroker, move: QueueMove, batch: list[Taken]) -> None:
    jobs: list[NewJob] = []
    stored: list[Taken] = []
    for taken in batch:
        try:
            jobs.append(_job_for(bridge, received_message(bridge.celery, taken.message, move.queue)))
        except Exception as error:  # noqa: BLE001  a message may contain anything, and pickle may raise anything
            reason = _reason(error)
            move.refused[reason if reason in move.refused or len(move.refused) < MAX_REASONS else "other reasons"] += 1
        else:
            stored.append(taken)
    if not jobs:
        return
    answers = bridge.app._write_jobs(jobs, None)
    created = [job for job, (_, is_new) in zip(jobs, answers, strict=True) if is_new]
    if related := [job for job in created if job.options.related_ids]:
        index_relatives(bridge, related)
    _cancel_revoked(bridge, jobs)
    broker.remove(stored)
    move.moved += len(created)
    move.repeats += len(jobs) - len(created)


def _cancel_revoked(bridge: Bridge, jobs: list[NewJob]) -> None:
    """Revoke again the tasks that were revoked before they had a job. The mark could expire during a long countdown."""
    task_ids = {revoked_key(task_id): task_id for job in jobs if (task_id := job.options.external_id)}
    if marked := bridge.read(lambda store: store.read_values(list(task_ids))):
        bridge.celery.control.revoke([task_ids[key] for key, _ in marked])


def _reason(error: Exception) -> str:
    """Describe a refusal. The text of any other error could quote the message's arguments."""
    if isinstance(error, UsageError):
        return str(error).partition(". Nothing was")[0]
    if isinstance(error, kombu_errors.ContentDisallowed):
        return describe(error)
    return f"The message cannot be decoded ({type(error).__name__})"


def received_message(celery: Any, received: Any, queue: str) -> Message:
    """Convert kombu's message for one queue, without routing it. Raises whatever decoding it raises."""
    if received is None or not {"task", "id"} <= received.headers.keys():
        raise UsageError("The message is not a Celery task of protocol 2")
    raw = {
        "body": received.body if isinstance(received.body, str) else bytes(received.body),
        # kombu has already decompressed the body.
        "headers": {name: value for name, value in received.headers.items() if name != "compression"},
        "properties": {name: value for name, value in received.properties.items() if name not in _BROKER_PROPERTIES},
        "content-type": received.content_type,
        "content-encoding": received.content_encoding,
    }
    route = Route(received.delivery_info.get("exchange") or "", received.delivery_info.get("routing_key") or "")
    message = to_message(raw, queue, route, Sending(((), {}), has_new_id=False))
    args, kwargs, canvas = message.delivered(celery).payload
    message.call = args, kwargs
    message.related_ids = related_ids({**(canvas or {}), "group_id": message.headers.get("group")})
    message.properties |= _concealing_reprs(celery, message)
    return message


def _concealing_reprs(celery: Any, message: Message) -> dict[str, str]:
    """Return the options `argsrepr` and `kwargsrepr`, if the sender may have given them to hide the arguments.

    RabbitMQ keeps only the headers of those names, which Celery otherwise fills in by itself.
    """
    args, kwargs = message.call
    usual = {
        "argsrepr": [saferepr(kind(args), celery.amqp.argsrepr_maxsize) for kind in (tuple, list)],
        "kwargsrepr": [saferepr(kwargs, celery.amqp.kwargsrepr_maxsize)],
    }
    return {name: text for name, texts in usual.items() if (text := message.headers.get(name)) not in (None, *texts)}


def _job_for(bridge: Bridge, message: Message) -> NewJob:
    """Build a message's job. An application may give one id to several calls, so their bodies and times count too."""
    headers = message.headers
    identity = (
        message.queue,
        headers["id"],
        headers.get("retries"),
        headers.get("eta"),
        sha256(message.body).hexdigest(),
    )
    key = key_digest(headers["task"], f"moved {identity}").hex()
    return replace(build_job(bridge, headers["task"], message), idempotency_key=key)
