"""The calls that processes send to the relay, and its replies.

While several nodes write at once, their processes send enqueues and turns to the node whose etcd leads. That node, the
**relay**, commits the waiting calls as one log entry. It appends under the same condition as any other writer, so no
guarantee depends on it, or on who leads.

A call whose reply was lost could still run later. Each call therefore names the **term**, a counter in the database,
and runs only in a transaction that sees this term. The caller voids a lost call by increasing the term.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum, auto
from typing import NamedTuple

import msgspec

from relet.job.job import NewBatch, NewJob
from relet.job.settlement import Settle
from relet.runtime.clock import SECOND
from relet.runtime.version import __version__
from relet.store.jobs.enqueue_routes import Route
from relet.store.jobs.unique import NeedsResolving, needs_resolving
from relet.store.port.values import ClaimRequest, Enqueued, JobUpdates

RELAY_PATH = f"/relay/{__version__}"
"""A node of another version does not serve this path, so a call never runs on other code than its caller's."""
MAX_CALL_BYTES = 100_000
MAX_CALL_JOBS = 100
"""A larger call gains little from sharing a log entry, and would delay the others, so its caller writes it."""
CONTENTION_US = 2 * SECOND
"""How long a node's processes go on using the relay after the last sign that another node writes too."""


class EnqueueCall(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The arguments of an enqueue, and the route that its caller has chosen."""

    route: Route
    jobs: Sequence[NewJob]
    batches: Sequence[NewBatch]

    @property
    def size(self) -> int:
        return len(self.jobs)


class EnqueuedJob(NamedTuple):
    """An `Enqueued` in a form that can be sent, because an encoded tuple does not keep its class."""

    job_id: bytes
    created: bool
    needs_resolving: bool

    @classmethod
    def of(cls, answer: Enqueued) -> EnqueuedJob:
        return cls(answer.job_id, answer.created, needs_resolving(answer))

    def as_answer(self) -> Enqueued:
        return (NeedsResolving if self.needs_resolving else Enqueued)(self.job_id, self.created)


class TurnCall(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The arguments of `Store.turn`."""

    session_id: bytes
    settles: Sequence[Settle]
    updates: JobUpdates
    request: ClaimRequest | None

    @property
    def size(self) -> int:
        return max(len(self.settles), self.request.limit if self.request else 0)


class RelayRequest(msgspec.Struct, frozen=True, array_like=True):
    """A call, with the caller's node, the term that it has read, and the time by its clock."""

    node: int
    term: int
    sent_at: int
    call: EnqueueCall | TurnCall


class RelayOutcome(StrEnum):
    """What has become of a call."""

    DONE = auto()
    DECLINED = auto()
    """The relay has not written the call and never will, so the caller may write it."""
    UNKNOWN = auto()
    """The call may have been written, or may still be."""


class RelayReply(msgspec.Struct, frozen=True, array_like=True):
    """The relay's reply. `result` and `entry` are set only if the call is done."""

    outcome: RelayOutcome
    result: bytes = b""
    """The encoded `TurnResult`, or list of `EnqueuedJob`."""
    entry: int = 0
    """The number of the log entry that has the call's changes, or else of the last entry that the call has read."""
    is_contended: bool = False
    """True if the relay has lately written for another node than the caller's, or waits behind other writers."""
    is_busy: bool = False
    """True if the relay keeps a place in the writer queue, so that sending the call again is faster than writing it."""


DECLINED = RelayReply(RelayOutcome.DECLINED)
BUSY = RelayReply(RelayOutcome.DECLINED, is_contended=True, is_busy=True)
UNKNOWN = RelayReply(RelayOutcome.UNKNOWN)
