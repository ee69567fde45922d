"""Carry Celery's control commands, their replies and its events, as values in the store that expire.

A topic is a key with one field for each batch of messages. The field holds only the batch's id, so that a subscriber
reads each batch once, however often it polls.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any

from relet.contrib.celery.bridge import Bridge
from relet.errors import StoreError
from relet.formats.envelope import require_decrypted
from relet.introspection.celery import kombu_json
from relet.runtime.clock import SECOND
from relet.store.db.script import SqlScript
from relet.store.jobs.adapters import put_value

KEEP_US = 10 * SECOND
POLL_SECONDS = 0.2

Broadcast = dict[str, Any]
"""A message in the form of kombu's virtual transports."""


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
