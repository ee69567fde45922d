"""Move the waiting tasks of a Celery application from its old broker into the store.

A message is removed from the broker only after its job is committed. The job has an idempotency key that is made from the
message, so a move that is interrupted in between can be run again.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from importlib import import_module
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.broker_features import known_calls
from relet.contrib.celery.broker_reprs import concealing_reprs
from relet.contrib.celery.history import revoked_key
from relet.contrib.celery.jobs import build_job, index_relatives, related_ids
from relet.contrib.celery.messages import Message, Route, Sending
from relet.contrib.celery.routing import is_broadcast, routed_queue
from relet.contrib.celery.transport import to_message
from relet.errors import ReletError, UsageError
from relet.formats.redact import redact_url
from relet.formats.textsafe import describe
from relet.introspection.celery import kombu_errors, kombu_json, routes
from relet.job.job import NewJob
from relet.job.keys import key_digest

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
    message: Message = to_message(raw, queue, route, Sending(((), {}), has_new_id=False))
    args, kwargs, canvas = message.delivered(celery).payload
    message.call = args, kwargs
    message.related_ids = related_ids({**(canvas or {}), "group_id": message.headers.get("group")})
    message.properties |= concealing_reprs(celery, message)
    return message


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


# ── Taking messages from the old broker ───────────────────────────────────────────────────────────────────────────────
DELIVERY_TIMEOUT_S = 3
_DELIVERY_COUNT = "x-delivery-count"
_DELAY_QUEUES = tuple(f"celery_delayed_{level}" for level in range(28))
"""The queues of RabbitMQ in which countdowns wait if the application uses quorum queues."""


class BrokerFailed(ReletError):
    """The old broker could not be reached, or has refused a request."""


class Taken(NamedTuple):
    """A message that no consumer can get, but that the broker still has."""

    message: Any
    """kombu's message, or None if kombu cannot read it."""
    receipt: Any


class Remainder(NamedTuple):
    """What is in the broker apart from the ready messages of some queues. None means that the broker does not tell."""

    consumers: int | None
    unacknowledged: int | None
    delayed: int = 0
    other_queues: dict[str, int] | None = None


class OldBroker(Protocol):
    """The part of a broker that a move needs.

    Messages are taken in such a way that killing the process loses none of them.
    """

    def count(self, queue: str) -> int:
        """Return the number of messages that wait in a queue, which need not exist."""
        ...

    def take(self, queue: str, limit: int) -> list[Taken]:
        """Take up to `limit` messages, the oldest first. If this process dies, the next move gets them again."""
        ...

    def remove(self, taken: Sequence[Taken]) -> None:
        """Remove taken messages for good."""
        ...

    def give_back(self, queue: str) -> None:
        """Return the messages that were taken from a queue and not removed."""
        ...

    def consumers(self, queues: Sequence[str]) -> int | None:
        """Return the number of consumers that may read these queues, or None if the broker does not tell."""
        ...

    def remainder(self, queues: Sequence[str]) -> Remainder:
        """Return what a move of these queues cannot reach."""
        ...


@contextmanager
def open_old_broker(celery: Any) -> Generator[tuple[OldBroker, str]]:
    """Connect to the broker in the application's settings, and yield it with its URL. Raises UsageError or BrokerFailed."""
    with _plain_connection(celery) as connection:
        url = redact_url(connection.as_uri())
        kind = {"amqp": RabbitMQ, "redis": Redis}.get(connection.transport.driver_type)
        if kind is None:
            raise UsageError(
                f"Tasks can be moved only from RabbitMQ or Redis, but broker_url is {url}. Nothing was moved. Drain "
                "that broker with a worker that runs without CELERY_LOADER."
            )
        try:
            connection.ensure_connection(max_retries=1)
            yield kind(connection), url
        except (kombu_errors.OperationalError, *connection.connection_errors, *connection.channel_errors) as error:
            raise BrokerFailed(f"the broker {url} has failed: {describe(error, 300)}") from error


def _plain_connection(celery: Any) -> Any:
    """Return the connection that the application's workers would use without Relet, with its TLS and other options."""
    if not celery.conf.broker_read_url:
        raise UsageError(
            "The application has no broker_url, so its old broker is unknown. Nothing was moved. Name that broker in "
            "the variable CELERY_BROKER_URL."
        )
    plain = import_module("celery").Celery(loader="app", set_as_current=False, fixups=[])
    plain.conf.update({name: celery.conf.get(name) for name in plain.conf if name.startswith("broker_")})
    return plain.connection_for_read(celery.conf.broker_read_url)


class RabbitMQ:
    """Holds taken messages unacknowledged, so the broker returns them to their queue when the channel ends."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._channel = connection.channel()
        self._returned: dict[int, Any] = {}
        """The taken messages that a quorum queue has got back before, by their delivery tags."""

    def count(self, queue: str) -> int:
        return self._size(queue)[0]

    def take(self, queue: str, limit: int) -> list[Taken]:
        """Consume the messages, because a quorum queue with a single active consumer refuses `basic_get`."""
        received: list[Any] = []
        self._channel.basic_qos(0, limit, False)
        consumer = self._channel.basic_consume(queue, callback=received.append)
        with suppress(TimeoutError):  # Some of the counted messages may have expired.
            while len(received) < limit:
                self._connection.drain_events(timeout=DELIVERY_TIMEOUT_S)
        self._channel.basic_cancel(consumer)
        self._returned |= {
            raw.delivery_tag: raw for raw in received if raw.headers and raw.headers.get(_DELIVERY_COUNT)
        }
        return [Taken(self._channel.message_to_python(raw), raw.delivery_tag) for raw in received]

    def remove(self, taken: Sequence[Taken]) -> None:
        for each in taken:
            self._channel.basic_ack(each.receipt)
            self._returned.pop(each.receipt, None)

    def give_back(self, queue: str) -> None:
        """Close the channel. A quorum queue drops a message that is returned too often, so a copy replaces such a one."""
        for tag, raw in self._returned.items():
            del raw.headers[_DELIVERY_COUNT]
            self._channel.basic_publish_confirm(raw, routing_key=queue)
            self._channel.basic_ack(tag)
        self._returned = {}
        self._channel.close()
        self._channel = self._connection.channel()

    def consumers(self, queues: Sequence[str]) -> int:
        return sum(self._size(queue)[1] for queue in queues)

    def remainder(self, queues: Sequence[str]) -> Remainder:
        """Count the consumers and the countdowns. AMQP has no way to list queues or to count unacknowledged messages."""
        return Remainder(self.consumers(queues), None, sum(map(self.count, _DELAY_QUEUES)))

    def _size(self, queue: str) -> tuple[int, int]:
        """Return the numbers of ready messages and of consumers."""
        with self._connection.channel() as channel:  # RabbitMQ closes the channel that asks for a missing queue.
            try:
                _, messages, consumers = channel.queue_declare(queue, passive=True)
            except import_module("amqp").NotFound:
                return 0, 0
            return messages, consumers


class Redis:
    """Holds taken messages in a list beside their queue.

    kombu's own `basic_get` would not do. It pops a message before it records it, so a kill in between loses it. After a
    kill, only a worker would return the recorded ones, an hour later, and it would route them again.
    """

    def __init__(self, connection: Any) -> None:
        self._channel = channel = connection.default_channel
        self._redis: Any = import_module("redis")
        self._client = self._redis.Redis(connection_pool=channel.pool)  # kombu's would prefix only some commands.
        self._prefix = channel.global_keyprefix
        self._resumed: set[str] = set()

    def count(self, queue: str) -> int:
        return sum(map(self._client.llen, (self._held(queue), *self._lists(queue))))

    def take(self, queue: str, limit: int) -> list[Taken]:
        held = self._held(queue)
        payloads: list[bytes] = []
        if queue not in self._resumed:  # An interrupted move may have left messages there.
            self._resumed.add(queue)
            payloads = self._client.lrange(held, 0, -1)[::-1]
        for source in self._lists(queue):
            pipeline = self._client.pipeline(transaction=False)
            for _ in range(min(limit - len(payloads), self._client.llen(source))):
                pipeline.rpoplpush(source, held)
            payloads += filter(None, pipeline.execute())
        return [Taken(self._message(payload), (held, payload)) for payload in payloads]

    def remove(self, taken: Sequence[Taken]) -> None:
        pipeline = self._client.pipeline(transaction=False)
        for held, payload in (each.receipt for each in taken):
            pipeline.lrem(held, 1, payload)
        pipeline.execute()

    def give_back(self, queue: str) -> None:
        held = self._held(queue)

        def put_in_front(pipeline: Any) -> None:
            payloads = pipeline.lrange(held, 0, -1)
            pipeline.multi()
            if payloads:
                pipeline.rpush(self._prefix + queue, *payloads).delete(held)

        self._client.transaction(put_in_front, held)

    def consumers(self, queues: Sequence[str]) -> int | None:  # noqa: ARG002  Redis does not tell
        """Count the connections that wait for a message in this database. Redis does not tell for which queue."""
        database = str(self._channel.pool.connection_kwargs.get("db", 0))
        with suppress(self._redis.ResponseError):  # Some hosted servers forbid this command.
            return sum(each["cmd"] == "brpop" and each["db"] == database for each in self._client.client_list())
        return None

    def remainder(self, queues: Sequence[str]) -> Remainder:
        others = {name: count for name in sorted(self._bound_queues() - {*queues}) if (count := self.count(name))}
        return Remainder(self.consumers(queues), self._unacknowledged(queues), other_queues=others)

    def _lists(self, queue: str) -> list[str]:
        """Return the keys of a queue's lists, of which each step of priorities has one, the most urgent first."""
        steps: Iterable[int] = self._channel.priority_steps
        return [f"{self._prefix}{queue}{self._channel.sep}{step}" if step else self._prefix + queue for step in steps]

    def _held(self, queue: str) -> str:
        return f"{self._prefix}relet-moving:{queue}"

    def _message(self, payload: bytes) -> Any:
        try:
            return self._channel.message_to_python(kombu_json.loads(payload))
        except (ValueError, LookupError, TypeError, AttributeError):
            return None

    def _unacknowledged(self, queues: Sequence[str]) -> int:
        """Count the messages that workers hold, or held when they were killed, unless they came from other queues."""
        entries = self._client.hscan_iter(self._prefix + self._channel.unacked_key, count=1000)
        routes = (json.loads(entry)[1:] for _, entry in entries)
        return sum(bool(exchange) or routing_key in queues for exchange, routing_key in routes)

    def _bound_queues(self) -> set[str]:
        """Return the queues that any sender or worker has declared, except for those of commands and events."""
        pattern = self._prefix + self._channel.keyprefix_queue % "*"
        keys = (
            key for key in self._client.scan_iter(pattern, 1000, "set") if not key.endswith((b"pidbox", b"celeryev"))
        )
        bindings = (member.decode() for key in keys for member in self._client.smembers(key))
        return {binding.split(self._channel.sep, 2)[-1] for binding in bindings}
