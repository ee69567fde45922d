"""The rules that every store follows, the names by which modules refer to one, and its related protocols.

`Store` is `RelationalStore`, the base class of all engines, and `Insights` is the class of its read-only queries. The
docstring of each method there is its contract. Both names are only for annotations, so using one imports no SQL.

These rules apply to all methods:

- Most methods are one transaction, so either all of the call happens or none of it. An error specifies which, except
  for `OutcomeUnknown`, after which the caller repeats the call.
- Some methods use several transactions, for example maintenance methods such as `reclaim_expired` and `prune`, and
  methods that store several declarations. If such a call fails, its earlier transactions stay committed.
- Every write for a claimed job names the job, the worker's session and the claim number (`epoch`), which increases each
  time the job is claimed. The write is refused unless the table `running` has a row with all three.
- The store's own clock decides leases and due times. Callers pass durations.
- Settling a run (writing its outcome) a second time returns the same reply as the first time. Repeating an enqueue with
  the same id does not create a second job.
- A `Store` is one connection. It may be passed between threads, but serves one call at a time.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from relet.errors import StoreError
from relet.job.job import ClaimKey
from relet.job.settlement import Settle, SettleAnswer
from relet.store.port.values import JobUpdates, Notification

if TYPE_CHECKING:
    from relet.store.relational.insights import RelationalInsights
    from relet.store.relational.store import RelationalStore

    Store = RelationalStore
    Insights = RelationalInsights
else:
    Store = Insights = Any


def close_quietly(store: Store | None) -> None:
    """Close a connection, if there is one. Ignore a StoreError, because the connection may be broken already."""
    if store is not None:
        with suppress(StoreError):
            store.close()


class StoreTransaction(Protocol):
    """A transaction in the store's database, in which the application can also write to its own tables."""

    @property
    def connection(self) -> Any:
        """The driver's connection (psycopg, apsw or sqlite3), inside the transaction. Do not commit or close it."""
        ...

    @property
    def store(self) -> Store:
        """A store whose calls are part of this transaction until it ends."""
        ...

    def take_over(self, thread: int) -> None:
        """Record which thread will commit or roll back this transaction.

        The store can then detect a deadlock in which that thread would wait for its own transaction to end.
        """
        ...

    def commit(self) -> None:
        """Commit the transaction. Raises UsageError if a statement has failed and aborted it."""
        ...

    def roll_back(self) -> None:
        """Roll the transaction back. Calling this again is harmless."""
        ...


class EffectsTransaction(StoreTransaction, Protocol):
    """A transaction in the store's database in which a running task writes its own data.

    It ends when `settle` writes the outcome of the run. The task's writes through `connection` and that outcome are
    committed together or not at all, so they take effect exactly once.

    `commit` ends it without marking the job as finished. A flow does this after one of its steps, once the step's
    result has been written through `store`.
    """

    def settle(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        """Write the outcome of the run together with the job's logs, progress and usage, and commit.

        Any result other than ACCEPTED means that the transaction was rolled back. Updates that were already written are
        skipped. Raises UsageError if one of the task's statements has failed and aborted the transaction.
        """
        ...

    def is_connection_loss(self, error: BaseException) -> bool:
        """Return whether this error comes from a lost connection to the store, and so is not the task's fault."""
        ...


KnownClaims = Sequence[ClaimKey] | None
"""The claims that a worker asks the store to confirm, as (job id, claim number). None asks for all of its claims."""


class Notifier(Protocol):
    """A wake-up signal that new work may be available. Signals can be spurious or lost, so workers also poll."""

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable on a notification, for use with `select`."""
        ...

    def take(self) -> Collection[Notification]:
        """Return the notifications that have arrived since the last call.

        Never blocks, and is cheap enough for every claim.
        """
        ...
