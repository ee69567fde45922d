"""Take the waiting messages from the broker that a Celery application has left, so that a kill loses none of them."""

from __future__ import annotations

import json
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, NamedTuple, Protocol

from relet.errors import ReletError, UsageError
from relet.formats.redact import redact_url
from relet.formats.textsafe import describe
from relet.introspection.celery import kombu_errors, kombu_json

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
    """The part of a broker that a move needs."""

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
