"""The store's protocol for the outbox in the application's database. See `relet.maintain.outbox`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum, auto
from typing import Protocol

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


class OutboxPort(Protocol):
    """The store methods with which workers relay the outbox, and clean up receipts."""

    def enqueue_relayed(self, entries: Mapping[str, OutboxEntry]) -> bool:
        """Write these entries in order, in one transaction, except those whose token (the key) was relayed before.

        Returns False, with nothing written, if another worker is relaying. Raises the errors of `enqueue`.
        """
        ...

    def reject_relayed(self, token: str, entry: OutboxEntry, error: str) -> bool:
        """Store an entry's jobs as dead letters. Returns False if the token was relayed before."""
        ...

    def closed_queues(self, names: Collection[str]) -> set[str]:
        """Return those of these queues that refuse new jobs."""
        ...

    def rounds_of_open_jobs(self, job_ids: Sequence[bytes]) -> dict[bytes, int]:
        """Return those of these jobs that exist and have not succeeded, each with its flow's round or else 0."""
        ...

    def report_outbox(self, reporter: str, stall: OutboxStall, keep_us: int) -> None:
        """Replace this worker's report of stuck rows. It expires after `keep_us`."""
        ...

    def outbox_stalls(self) -> list[OutboxStall]:
        """Return the workers' unexpired reports."""
        ...
