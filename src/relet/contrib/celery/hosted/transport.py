"""The kombu transport under the loader. Besides sending tasks, it carries control commands and events.

Tasks reach Celery's worker through `run.py` instead. From here, the worker learns only which queues to serve.

Commands, their replies and events are broadcast as values in the store that expire. A topic is a key with one field for
each batch of messages. The field holds only the batch's id, so that a subscriber reads each batch once, however often
it polls.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import partial
from itertools import groupby
from typing import Any

from relet.contrib.celery import transport
from relet.contrib.celery import transport as sending
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.hosted.loop import Loop
from relet.errors import SettingsError, StoreError, UsageError
from relet.formats.envelope import require_decrypted
from relet.introspection.celery import deliver_broadcast, encode_broadcast, exceptions, kombu, kombu_json, virtual
from relet.runtime.clock import FAR_FUTURE, SECOND, pause
from relet.runtime.events import ignore
from relet.store.db.db_connection import SqlScript
from relet.store.jobs.adapters import put_value

REPLY_POLL_SECONDS = 0.05
KEEP_US = 10 * SECOND
POLL_SECONDS = 0.2

Broadcast = dict[str, Any]
"""A message in the form of kombu's virtual transports."""


def connect(bridge: Bridge, options: Mapping[str, Any]) -> Connection:
    """Return a connection to the application's store. Raises SettingsError if none is named."""
    if bridge.app.settings.source("url") == "default":
        raise SettingsError(
            "CELERY_LOADER switches this Celery application to Relet, but no store is named. Nothing was sent or "
            "received. Set RELET_URL in every process, for example to postgresql://host/database."
        )
    return Connection.to(bridge, Transport, options)


class Connection(transport.Connection):
    """A connection to Relet, which describes itself without the old broker's details."""

    def info(self) -> dict[str, Any]:
        return {**kombu.Connection.info(self), "transport": "relet", "transport_options": {}}

    def as_uri(self, *_args: object, **_options: object) -> str:
        return "relet://"


class Channel(sending.Channel):
    """Publishes and receives broadcasts. As on a broker, a queue collects its messages from the time of its binding."""

    do_restore = False

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **options: object) -> None:
        is_event = exchange == self.bridge.celery.conf.event_exchange
        if not (is_event or _is_control(exchange)):
            self.bridge.celery.relet_adapter.note_send()
            super().basic_publish(message, exchange, routing_key, **options)
            return
        encode_broadcast(self, message, exchange, routing_key)
        topic = _event_topic(exchange, routing_key) if is_event else f"{exchange}-{routing_key}"
        step = self.bridge.celery.relet_adapter.step
        if is_event and step is not None and step.outgoing is not None:
            step.outgoing.add(topic, message)
            return
        try:
            publish(self.bridge, topic, [message])
        except StoreError as error:
            if not (is_event or _is_reply(exchange)):  # Only the sender of a command must learn of its loss.
                raise exceptions.OperationalError(str(error)) from error

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_options: object) -> None:
        if queue in self.connection.bindings:
            return
        if exchange == self.bridge.celery.conf.event_exchange:
            groups = [routing_key] if routing_key.startswith("worker.") else ["worker.", ""]
            topics = [_event_topic(exchange, group) for group in groups]
            self.connection.bindings[queue] = Subscription(self.bridge, topics), routing_key.replace("#", "*")
        elif _is_control(exchange):
            self.connection.bindings[queue] = Subscription(self.bridge, [f"{exchange}-{routing_key}"]), "*"

    def queue_delete(self, queue: str, **_options: object) -> None:
        self.connection.bindings.pop(queue, None)

    def basic_consume(self, queue: str, *args: Any, **options: Any) -> None:
        is_task_queue = self.connection.loop is not None and queue in self.bridge.celery.amqp.queues
        if not (is_task_queue or queue in self.connection.bindings):
            raise _only_tasks(queue)
        virtual.Channel.basic_consume(self, queue, *args, **options)
        self.connection.notify_worker()

    def basic_cancel(self, consumer_tag: str) -> None:
        virtual.Channel.basic_cancel(self, consumer_tag)
        if self.connection is not None:
            self.connection.notify_worker()

    def basic_get(self, queue: str, **_options: object) -> None:
        raise _only_tasks(queue)


class Transport(sending.Transport):
    """Polls for broadcasts: in `drain_events`, or in a thread if this is the connection of Celery's worker."""

    Channel = Channel
    # With the synchronous loop, the prefork pool would keep taking tasks after a shutdown signal.
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )
    client: Any

    def __init__(self, client: Any, **options: Any) -> None:
        virtual.Transport.__init__(self, client, **options)
        self.bindings: dict[str, tuple[Subscription, str]] = {}
        """The subscription of each queue, and the pattern of the routing keys that it takes."""
        self.loop: Loop | None = None
        self._on_change: Callable[[], object] = ignore
        self._received: deque[tuple[str, Broadcast]] = deque()

    def attach(self, loop: Loop, on_change: Callable[[], object]) -> None:
        """Make this the worker's connection. `on_change` runs in the loop when its queues or its pool may have changed."""
        self.loop = loop
        self._on_change = on_change

    def notify_worker(self) -> None:
        if self.loop is not None:
            self.loop.post(self._on_change)

    def poll(self) -> None:
        """Fetch the new messages of all queues."""
        for queue, (subscription, pattern) in self.bindings.copy().items():
            for message in subscription.receive():
                if not fnmatchcase(message["properties"]["delivery_info"]["routing_key"], pattern):
                    continue
                if self.loop is None:
                    self._received.append((queue, message))
                else:
                    self.loop.post(partial(self._deliver_to_worker, self.loop, queue, message))

    def _deliver_to_worker(self, loop: Loop, queue: str, message: Broadcast) -> None:
        if not loop.is_stopping:
            deliver_broadcast(self, queue, message)
            self._on_change()

    def register_with_event_loop(self, _connection: object, _hub: object) -> None:
        """Do nothing, because the boot step registers its own descriptor."""

    def drain_events(self, _connection: object, timeout: float | None = None) -> None:
        timeout_us = None if timeout is None else round(timeout * SECOND)
        if self.loop is None:
            self._await_message(timeout_us)
            deliver_broadcast(self, *self._received.popleft())
        else:  # The gevent and eventlet pools use Celery's synchronous loop.
            self.loop.wake.wait(timeout_us)
            self.loop.run_pending()
            self._on_change()  # These pools receive their commands through another connection.

    def _await_message(self, timeout_us: int | None) -> None:
        clock = self.client.transport_options["bridge"].app._real_clock
        deadline = FAR_FUTURE if timeout_us is None else clock.steady() + timeout_us
        seconds = REPLY_POLL_SECONDS if any(".reply." in queue for queue in self.bindings.copy()) else POLL_SECONDS
        while not self._received:
            if (left_us := deadline - clock.steady()) < 0:
                raise socket.timeout  # noqa: UP041  kombu's convention
            pause(min(round(seconds * SECOND), left_us))
            self.poll()


def _is_control(exchange: str) -> bool:
    return exchange.endswith(".pidbox")


def _is_reply(exchange: str) -> bool:
    return exchange.startswith("reply.")


def _event_topic(exchange: str, routing_key: str) -> str:
    """Return the topic of an event. Every worker reads those of the other workers, and so they are kept apart."""
    return f"{exchange}-{'worker' if routing_key.startswith('worker.') else 'task'}"


def _only_tasks(queue: str) -> UsageError:
    return UsageError(
        f"Relet carries only Celery's tasks, commands and events, so the queue {queue!r} cannot be read this way. For "
        "other messages, open a kombu.Connection to your broker."
    )


# ── Broadcasts in the store ───────────────────────────────────────────────────────────────────────────────────────────


def publish(bridge: Bridge, topic: str, messages: Sequence[Broadcast]) -> None:
    """Write one batch of messages. Raises StoreError."""
    batch_id = bridge.app.ids.job().hex()  # These ids sort by time.
    text = kombu_json.dumps(messages)

    def script() -> SqlScript[None]:
        yield from put_value(_batch_key(batch_id), "", text, KEEP_US)
        yield from put_value(_topic_key(topic), batch_id, batch_id, KEEP_US)

    bridge.write(script)


class Outgoing:
    """Collects a worker's events, so that one write carries many."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._waiting: deque[tuple[str, Broadcast]] = deque()

    def add(self, topic: str, message: Broadcast) -> None:
        self._waiting.append((topic, message))

    def flush(self) -> None:
        """Write the events. If the store is down, they are dropped."""
        taken = sorted((self._waiting.popleft() for _ in range(len(self._waiting))), key=lambda each: each[0])
        for topic, group in groupby(taken, lambda each: each[0]):
            with suppress(StoreError):
                publish(self._bridge, topic, [message for _, message in group])


class Subscription:
    """Receives the messages that are published on some topics after its creation."""

    def __init__(self, bridge: Bridge, topics: Iterable[str]) -> None:
        self._bridge = bridge
        self._keys = [_topic_key(topic) for topic in topics]
        self._seen: set[str] | None = None
        self.receive()

    def receive(self) -> list[Broadcast]:
        """Return the new messages, or none while the store is down."""
        try:
            present = {batch_id for _, batch_id in self._read(self._keys)}
            new = () if self._seen is None else present - self._seen
            batches = sorted(self._read([_batch_key(batch_id) for batch_id in new])) if new else []
        except StoreError:
            return []
        self._seen = present
        return [message for _, text in batches for message in kombu_json.loads(require_decrypted(text, "A message"))]

    def _read(self, keys: Sequence[str]) -> list[tuple[str, str]]:
        return self._bridge.read(lambda store: store.read_values(keys))


def _topic_key(topic: str) -> str:
    return f"celery-topic-{topic}"


def _batch_key(batch_id: str) -> str:
    return f"celery-broadcast-{batch_id}"
