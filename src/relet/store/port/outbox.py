"""The store's types for the outbox in the application's database. See `relet.maintain.outbox`."""

from __future__ import annotations

from enum import StrEnum, auto

import msgspec

from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import MINUTE
from relet.store.port.flows import NewEvent

MAX_WAIT_US = MINUTE
"""How long a row may stay in the outbox before that is a problem."""


class OutboxEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One enqueue or one event. Its JSON is stored in the outbox, so the names of all nested fields must stay."""

    jobs: list[NewJob] = []
    batches: list[NewBatch] = []
    event: NewEvent | None = None
    made_at: int | None = None
    """The time of the call. It is not in the JSON, so the relay copies it from the row."""


class Obstacle(StrEnum):
    """The reason why rows stay in the outbox."""

    UNKNOWN = auto()
    QUEUE_CLOSED = auto()
    KEY_MISSING = auto()
    NEWER_VERSION = auto()
    ERROR = auto()


class OutboxStall(msgspec.Struct, frozen=True):
    """Describes the rows that are stuck in an outbox."""

    rows: int
    """The number of rows, or 0 if the outbox cannot be read."""
    since_at: int
    obstacle: Obstacle = Obstacle.UNKNOWN
    detail: str = ""
    """The closed queue, the missing key or the error."""
