"""Save or delete a schedule, at once or in the transaction that the caller has passed as `tx`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar, cast

from relet.app.admin.base import AdminApp
from relet.app.enqueue import EnqueueMixin
from relet.store.external_tx import rollbacks
from relet.store.external_tx.joined_store import acall_joined, call_joined
from relet.store.external_tx.transactions import kind_of
from relet.store.port.store import Store

T = TypeVar("T")


def change_schedule(admin_app: AdminApp, name: str, tx: object | None, change: Callable[[], T]) -> T:
    """Call `change`, which runs an operation on the schedule `name`."""
    app = cast("EnqueueMixin", admin_app)
    if (joined := _joined(app, name, tx)) is None:
        return change()
    return call_joined(app._transaction_writer, joined, partial(_through, app, change))


async def achange_schedule(admin_app: AdminApp, name: str, tx: object | None, change: Callable[[], T]) -> T:
    """The async version of `change_schedule`."""
    app = cast("EnqueueMixin", admin_app)
    if (joined := _joined(app, name, tx)) is None:
        return await app._threads.run(change)
    return await acall_joined(app._transaction_writer, joined, partial(_through, app, change))


def _through(app: EnqueueMixin, change: Callable[[], T], store: Store) -> T:
    with app._shared_store.through(store):
        return change()


def _joined(app: EnqueueMixin, name: str, tx: object | None) -> object | None:
    """Return the transaction in which to write, or None for the app's own connection."""
    joined = None if tx is None else app._resolve_transaction(tx)
    if tx is not None and app._uses_override_store:
        _restore_on_rollback(app, name, tx)
    return joined


def _restore_on_rollback(app: EnqueueMixin, name: str, tx: object) -> None:
    """In a test, whose store is apart from `tx`, put the schedule back as it is now if `tx` rolls back."""
    shared = app._shared_store
    with shared.use("read") as store:
        before = store.insights.schedule(name)

    def undo() -> None:
        if shared is app._shared_store:  # Otherwise the test has ended.
            with shared.use() as store:
                if before is None:
                    store.delete_schedule(name)
                else:
                    store.put_schedule(before.definition, before.changed_by)

    if kind_of(tx) == "django":
        rollbacks.when_rolled_back(sys.modules["django.db"].connections[cast("Any", tx).alias], undo)
    elif kind_of(tx).startswith("sqlalchemy"):
        from relet.store.external_tx.sqlalchemy_rollbacks import when_rolled_back

        when_rolled_back(tx, undo)
