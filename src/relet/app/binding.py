"""Context managers that make every enqueue in their block use one database transaction, with no `tx` argument.

`app.bind` uses a transaction that the caller has opened, and `app.transaction` opens one on the store's database.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from threading import get_ident
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from relet.app.connect import ConnectionMixin
from relet.errors import UsageError
from relet.introspection.frames import is_called_by_pooled_generator
from relet.store.connections.caller import begin_in_own_thread, end_in_own_thread
from relet.store.connections.current import using_connection, waiting_for_store
from relet.store.connections.shared_connection import SharedConnection, transaction_connection
from relet.store.db.call_timer import start_timer
from relet.store.external_tx.application import refuse_in_atomic_task
from relet.store.open import store_location
from relet.store.port.store import StoreTransaction

F = TypeVar("F", bound=Callable[..., Any])


Watcher = Callable[[bool], None]
"""A callback that runs just before a commit, a savepoint or a rollback. It gets False before a rollback."""


class BoundTransaction:
    """The database transaction that enqueues use inside an `app.bind` or `app.transaction` block.

    An async task or thread that was started in the block may still run after the block has ended. The attribute `over`
    is therefore set at the end of the block, so that such code stops using the transaction.
    """

    __slots__ = ("_pid", "has_failed", "over", "own", "tx", "watchers")

    def __init__(self, tx: object | None, *, own: bool = False) -> None:
        self.tx = tx
        self.own = own
        """True if Relet opened the transaction in `app.transaction()`, and False if the caller opened it.

        A transaction that Relet opened is on the app's own connection, so enqueues join it without a `tx` argument.
        """
        self.over = False
        self.has_failed = False
        """Whether an exception has ended the block."""
        self.watchers: list[Watcher] | None = None
        """The callbacks of an `app.transaction()`. None for `app.bind`, because the caller ends that transaction."""
        self._pid = os.getpid()

    def tell_watchers(self, keeps_writes: bool) -> None:
        for watcher in [*(self.watchers or ())]:
            watcher(keeps_writes)

    @property
    def is_active(self) -> bool:
        """Whether enqueues should still use this transaction.

        False after the `with` block has ended, and in a forked child, because the connection belongs to the parent.
        """
        return not self.over and self._pid == os.getpid()


Binding = ContextVar[BoundTransaction | None]


@contextmanager
def bind_transaction(binding: Binding, new: BoundTransaction) -> Generator[None]:
    """Make the enqueues inside this `with` block use the database transaction `new`.

    Enqueues find the transaction in the context variable `binding`. Raises UsageError if the block's body runs in
    another thread or asyncio task, where that variable is not set.
    """
    _raise_if_in_pooled_generator()
    token = binding.set(new)
    try:
        yield
    except BaseException:
        new.has_failed = True
        raise
    finally:
        new.over = True
        try:
            binding.reset(token)
        except ValueError as error:
            raise UsageError(
                "This app.bind() or app.transaction() block began in one thread or asyncio task and ended in another, "
                "as can happen in a FastAPI dependency or a pytest fixture. The code inside the block did not see the "
                f"transaction, so any jobs that it enqueued were written outside the transaction. {_ADVICE}"
            ) from error


_ADVICE = (
    "Write such a dependency or fixture as `async def`, or pass the transaction where you enqueue: "
    "task.options(tx=…).enqueue(…)."
)


def _raise_if_in_pooled_generator() -> None:
    """Raise UsageError if `app.bind` or `app.transaction` is used in a generator that runs in a thread pool.

    The typical case is a FastAPI dependency written with `def` and `yield`. Relet keeps the transaction in a context
    variable, which the request handler would not see. The handler would then enqueue its jobs outside the transaction.
    """
    if is_called_by_pooled_generator(through=__name__):
        raise UsageError(
            "This app.bind() or app.transaction() block is in a generator that runs in a thread pool, such as a "
            "FastAPI dependency written with `def` instead of `async def`. The request itself would run outside the "
            f"transaction. Nothing was bound or written. {_ADVICE}"
        )


class AppTransaction:
    """The context manager and decorator that `App.transaction` returns."""

    def __init__(self, app: ConnectionMixin, binding: Binding, after: Callable[[], object]) -> None:
        self._app = app
        self._binding = binding
        self._after_commit = after
        self._open: StoreTransaction | None = None
        self._shared_connection: SharedConnection | None = None
        self._stack = ExitStack()

    def _new_transaction(self) -> Self:
        """Return a new instance, so that each call of a decorated function gets its own transaction."""
        return type(self)(self._app, self._binding, self._after_commit)

    def __call__(self, func: F) -> F:
        """Decorate `func` so that each call runs in a transaction.

        Calling an `async def` function runs none of its code. For such a function, the transaction is therefore opened
        when the coroutine is awaited.
        """

        @wraps(func)
        def call_in_transaction(*args: Any, **kwargs: Any) -> Any:
            with self._new_transaction():
                return func(*args, **kwargs)

        @wraps(func)
        async def await_in_transaction(*args: Any, **kwargs: Any) -> Any:
            async with self._new_transaction():
                return await func(*args, **kwargs)

        return cast("F", await_in_transaction if inspect.iscoroutinefunction(func) else call_in_transaction)

    def __enter__(self) -> Any:
        _raise_if_in_pooled_generator()
        if (outer := self._binding.get()) is not None:
            outer.tell_watchers(keeps_writes=True)
        return self._bind(self._begin(get_ident()))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        try:
            self._bound.tell_watchers(keeps_writes=error is None)
        except BaseException as failure:
            error = failure
            raise
        finally:
            self._stack.close()
            self._end(error)

    async def __aenter__(self) -> Any:
        from asyncio import CancelledError

        transaction = await begin_in_own_thread(partial(self._begin, get_ident()), lambda: self._end(CancelledError()))
        return self._bind(transaction)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self._stack.close()
        await end_in_own_thread(lambda: self._end(error))

    def _begin(self, thread: int) -> StoreTransaction:
        """Begin the transaction on a separate connection, or a savepoint if a transaction is already open.

        `thread` is the id of the thread that will commit or roll back.
        """
        refuse_in_atomic_task("app.transaction()")
        outer = self._app._shared_store.transaction
        with ExitStack() as closing:
            if outer is None:
                with start_timer(self._app.settings.call_timeout_us), waiting_for_store():
                    store = closing.enter_context(self._app._shared_store.borrow())
                    transaction = store.begin()
            else:
                with outer.use() as store:
                    transaction = store.begin()
                    outer.lender.begin_savepoint(thread)
                closing.callback(outer.lender.end_savepoint)
            self._open, self._closing = transaction, closing.pop_all()
        return transaction

    def _bind(self, transaction: StoreTransaction) -> Any:
        self._shared_connection = shared_connection = transaction_connection(
            transaction.store,
            store_location(transaction.store.url),
            transaction.connection,
            self._app._shared_store.transaction,
        )
        self._stack.enter_context(using_connection(shared_connection))
        self._bound = BoundTransaction(None, own=True)
        self._bound.watchers = []
        self._stack.enter_context(bind_transaction(self._binding, self._bound))
        return transaction.connection

    def _end(self, error: BaseException | None) -> None:
        transaction, self._open = self._open, None
        assert transaction is not None, "The transaction is being ended, but it was never begun."
        on_commit: list[Callable[[], object]] = []
        if self._shared_connection is not None:
            self._shared_connection.finish()
            on_commit = self._shared_connection.on_commit
        with self._closing, waiting_for_store():
            if error is not None:
                transaction.roll_back()
                return
            transaction.commit()
        for callback in on_commit:
            self._app._shared_store.after_commit(callback)
        self._after_commit()
