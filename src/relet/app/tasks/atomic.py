"""The task option `atomic`: call a task in a transaction of the application's database, at most once to its commit.

The transaction begins by inserting a receipt, and ends by saving the task's result in it. A later run of the same job
finds the receipt, and returns that result without calling the task.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from threading import Thread
from typing import Any, NamedTuple, Protocol, cast

from relet.app.binding import Binding, BoundTransaction, bind_transaction
from relet.app.tasks.awaitables import await_result
from relet.app.tasks.options import TaskSpec
from relet.errors import DefinitionError, StoreError, UsageError, Verdict
from relet.formats.envelope import require_decrypted
from relet.formats.textsafe import clip, describe
from relet.job.error_matching import is_read_only
from relet.job.job import Claim
from relet.job.outcome import Reject, Snooze
from relet.logs import get_logger
from relet.runtime.clock import FAR_PAST, SECOND, Clock
from relet.settings import Settings
from relet.store.connections.caller import loop_runs_here
from relet.store.connections.current import RUNNING, in_transaction
from relet.store.external_tx.application import (
    ATOMIC,
    ApplicationDatabase,
    AtomicTransaction,
    atomic_transaction,
    decrypted,
    is_sqlite_locked,
    storable_json,
)
from relet.store.external_tx.receipts import (
    TABLE,
    Receipt,
    ReceiptHeld,
    check_writable,
    sign_receipt,
    take_receipt,
)
from relet.store.external_tx.run_session import SESSION_WATCHER, RunSession, limited_wait
from relet.store.port.run_locks import BlockedRun, Blocker, DatabaseWait, RunLocksPort, RunMark
from relet.store.shared import SharedStore

_LOG = get_logger("relet.atomic")

NO_DATABASE_ADVICE = (
    'In Django, add "relet.contrib.django" and "relet.contrib.django.atomic" to INSTALLED_APPS. With SQLAlchemy, '
    "create a relet.contrib.sqlalchemy.Database, and pass it as atomic=."
)
REPORT_OUTAGE_EVERY_US = 5 * SECOND


class DatabaseOutage(Snooze):
    """Postpones a run without using an attempt, because the application's database cannot take it."""

    def __init__(self, what: str, error: Exception) -> None:
        super().__init__(1, f"{what}: {describe(error)}")
        self.error = error


class AtomicApp(Protocol):
    """The parts of `App` that an atomic task needs."""

    _databases: list[ApplicationDatabase]
    _binding: Binding
    _is_overridden: bool

    @property
    def settings(self) -> Settings: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def _shared_store(self) -> SharedStore: ...
    def _after_write(self, answers: list[Any]) -> object: ...


class ReceiptKey(NamedTuple):
    """Identifies the work that must be committed only once."""

    idempotency_key: str
    job_id: bytes
    flow_round: int = 0


class AtomicRun(Protocol):
    """The run of a job or a step, which an atomic task's receipt belongs to."""

    atomic_session: RunSession | None
    """Set while the transaction is open on PostgreSQL, for a worker that abandons the run."""

    @property
    def claim(self) -> Claim: ...
    @property
    def receipt_key(self) -> ReceiptKey: ...
    @property
    def mark(self) -> RunMark: ...

    def encode_result(self, value: Any) -> str:
        """Return the task's result as JSON."""
        ...

    def decode_result(self, result: str) -> Any:
        """Undo `encode_result`."""
        ...

    def begin_commit(self) -> None:
        """Raise an error if the run must stop. Otherwise, keep it from being interrupted any more."""
        ...

    def confirm_commit(self, result: str) -> None:
        """Record that the task's writes are committed with this result."""
        ...


# ── declaring ─────────────────────────────────────────────────────────────────────────────────────────────────────
def checked_database(
    task: str, given: object, databases: Sequence[ApplicationDatabase], *, is_async: bool
) -> ApplicationDatabase:
    """Return the database that the option `atomic` names. Raises DefinitionError."""
    if given is True and len(databases) != 1:
        problem = (
            "several databases. Pass one of them as atomic=." if databases else f"no database. {NO_DATABASE_ADVICE}"
        )
        raise DefinitionError(f"task {task!r}: atomic=True cannot be used, because the app has {problem}")
    database = databases[0] if given is True else given
    if not isinstance(database, ApplicationDatabase) or database not in databases:
        raise DefinitionError(f"task {task!r}: atomic= takes True, or a Database that was created for the task's app.")
    if is_async and not database.is_async:
        raise DefinitionError(
            f"task {task!r}: an async task cannot be atomic on a blocking database, such as Django's. Write the task "
            "with `def`. With SQLAlchemy, you can also create the Database from an async_sessionmaker."
        )
    if database.is_async and not is_async:
        raise DefinitionError(
            f"task {task!r}: its Database is async, so the task must be `async def`. For a plain function, create "
            "another Database from a blocking sessionmaker."
        )
    return database


def check_atomic_task(task: str, spec: TaskSpec) -> None:
    """Raise DefinitionError if the task is atomic, but of a kind that has no single call for a receipt."""
    reasons = {
        "a flow cannot be atomic, because it runs many times. Make its steps atomic instead": spec.flow,
        "a chunk task cannot be atomic, because the jobs of a chunk change between runs. Use @app.task": spec.chunk,
        "a remote task cannot be atomic, because it does not run in Python": spec.executor == "remote",
        "a continuous routine cannot be atomic, because all its calls belong to one job. Let it enqueue an atomic "
        "task": spec.idle_us is not None,
    }
    if spec.atomic is not None and (reason := next((text for text, applies in reasons.items() if applies), None)):
        raise DefinitionError(f"task {task!r}: {reason}.")


def is_atomic_attribute(task: str, value: object, databases: Sequence[ApplicationDatabase]) -> bool:
    """Return whether a class's attribute `atomic` is the option. Older classes may use that name for other purposes."""
    if value is True and not databases:
        _LOG.warning(
            "task %s is not atomic despite its attribute, because the app has no database. %s", task, NO_DATABASE_ADVICE
        )
        return False
    return value is True or isinstance(value, ApplicationDatabase)


# ── calling ───────────────────────────────────────────────────────────────────────────────────────────────────────
def in_atomic_transaction(
    app: object, database: ApplicationDatabase | None, fn: Callable[..., Any], *, is_job: bool
) -> Callable[..., Any]:
    """Wrap a task's function in a transaction, unless `database` is None.

    With `is_job`, each call takes the receipt of the current run. A direct call has none, as the run is its caller's.
    """
    if database is None:
        return fn

    def around(call: Callable[[], Any]) -> Any:
        run = cast("AtomicRun", RUNNING.get()) if is_job else None
        return call_atomically(cast("AtomicApp", app), database, run, call)

    @functools.wraps(fn)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return around(lambda: fn(*args, **kwargs))

    @functools.wraps(fn)
    async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
        return await database.call_async(around, lambda: await_result(fn(*args, **kwargs)))

    return async_wrapper if database.is_async else wrapper


def call_atomically(
    app: AtomicApp, database: ApplicationDatabase, run: AtomicRun | None, call: Callable[[], Any]
) -> Any:
    """Call a task in a transaction, and return its result. Without a `run`, this takes no receipt."""
    if run is None:
        return _call_directly(app, database, call)
    try:
        with _postponed_if_outage_lasts(database):
            return _call_once(app, database, run, call)
    except ReceiptHeld as held:
        _report_blocked(app, run, held.blocker, held.pid)
        raise
    except DatabaseOutage as outage:
        # SQLite does not tell who has its lock, so suspect an earlier run only if one has ended badly.
        if is_sqlite_locked(outage.error) and any(run.claim.counters):
            _report_blocked(app, run, Blocker.SQLITE, 0)
        else:
            _report_outage(app, database, run.claim, outage.error)
        raise


def _call_once(app: AtomicApp, database: ApplicationDatabase, run: AtomicRun, call: Callable[[], Any]) -> Any:
    key, job_id, flow_round = run.receipt_key
    receipt = Receipt(key, database.name, job_id.hex(), flow_round, app.clock.now())
    keys = app.settings.keys
    with _postponed_by_outage(database):
        transaction = database.begin_run()
    with _watched(run, transaction, receipt):
        # Only a test may surround the task with a transaction, because it never commits anyway.
        if in_transaction() or (transaction.is_nested and not app._is_overridden):
            raise Reject(
                "This atomic task was started inside another transaction, so it could not commit. It was not called. "
                "Remove the transaction from the hook, the flow or the base class that surrounds the task. In Django, "
                "leave AUTOCOMMIT on."
            )
        advice = f"Relet could not write to its table {TABLE}. {database.migration_advice}"
        with _postponed_by_outage(database, advice), _first_write(transaction):
            saved = take_receipt(transaction.sql, receipt, run.mark)
        if saved is not None:
            return _repeat(run, decrypted(saved, keys))
        with _entered(app, transaction):
            value = call()
            if isinstance(value, Verdict):
                raise value
            transaction.flush()
            result = run.encode_result(value)
            sign_receipt(transaction.sql, receipt, storable_json(result, keys))
            run.begin_commit()
            # If the answer to the commit is lost, the next run finds out from the receipt.
            with _postponed_by_outage(database):
                transaction.commit(lambda: run.confirm_commit(result))
    return value


@contextmanager
def _watched(run: AtomicRun, transaction: AtomicTransaction, receipt: Receipt) -> Generator[None]:
    """Close the transaction at the end. On PostgreSQL, a failover then costs the run neither a long wait nor an attempt."""
    if transaction.sql.vendor != "postgresql" or transaction.is_nested:
        with closing(transaction):
            yield
        return
    session = run.atomic_session = RunSession(transaction, receipt, run.mark)
    with SESSION_WATCHER.watching(session), closing(transaction):
        try:
            yield
        except Exception as error:
            # A task can also lose its own connection, again and again. So only its first run gets the benefit of the doubt.
            is_blameless = session.was_disconnected or (run.mark.is_first and session.is_closed)
            if is_blameless and transaction.database.is_outage(error):
                raise DatabaseOutage("the connection to the application's database was lost", error) from error
            raise
        finally:
            run.atomic_session = None


@contextmanager
def _first_write(transaction: AtomicTransaction) -> Generator[None]:
    """Give the connection up if it leads to a former primary, which is silent or read-only."""
    is_watched = transaction.sql.vendor == "postgresql" and not transaction.is_nested
    try:
        with limited_wait(transaction.driver_connection()) if is_watched else nullcontext():
            yield
    except Exception as error:
        if is_read_only(error) and not transaction.is_nested:
            transaction.discard_connections()
        raise


def _report_blocked(app: AtomicApp, run: AtomicRun, blocker: Blocker, pid: int) -> None:
    blocked = BlockedRun(run.claim.job_id, run.claim.epoch, blocker, pid)
    _report(app, lambda store: store.report_blocked_run(blocked))


def _report_outage(app: AtomicApp, database: ApplicationDatabase, claim: Claim, error: Exception) -> None:
    now = app.clock.steady()
    if now - database.outage_reported_at.get(claim.task, FAR_PAST) >= REPORT_OUTAGE_EVERY_US:
        database.outage_reported_at[claim.task] = now
        wait = DatabaseWait(claim.task, claim.job_id, clip(describe(error).splitlines()[0], 200))
        _report(app, lambda store: store.report_database_wait(wait))


def _report(app: AtomicApp, write: Callable[[RunLocksPort], None]) -> None:
    """Tell the store why the job is postponed, so that every process lists the problem if it lasts."""

    def report() -> None:
        with suppress(StoreError), app._shared_store.hold() as store:
            write(store)

    if loop_runs_here():
        Thread(target=report, name="relet-report", daemon=True).start()
    else:
        report()


def _repeat(run: AtomicRun, result: str) -> Any:
    run.confirm_commit(require_decrypted(result, "The result that an earlier run has committed"))
    running = RUNNING.get(None)
    (_LOG.info if running is None else running.context.log)(
        "An earlier run has committed this atomic task, so it was not called again. Its result is returned, even if "
        "the arguments were changed since."
    )
    return run.decode_result(result)


def _call_directly(app: AtomicApp, database: ApplicationDatabase, call: Callable[[], Any]) -> Any:
    if (outer := atomic_transaction()) is not None and outer.database is not database:
        raise UsageError(
            "An atomic task has called a task that is atomic on another Database, whose writes would commit "
            "separately. Enqueue that task instead."
        )
    binding = app._binding.get()
    with (
        closing(database.begin_direct_call(binding.tx if binding and binding.is_active else None)) as transaction,
        _entered(app, transaction),
    ):
        value = call()
        if not isinstance(value, Verdict):
            transaction.flush()
            transaction.commit(lambda: None)
    if not transaction.is_nested:
        app._after_write([])
    return value


@contextmanager
def _entered(app: AtomicApp, transaction: AtomicTransaction) -> Generator[None]:
    """Make the transaction the one that `db.session` and every enqueue find."""
    binding: BoundTransaction | None = transaction.binding
    token = ATOMIC.set(transaction)
    try:
        with nullcontext() if binding is None else bind_transaction(app._binding, binding):
            yield
    finally:
        transaction.is_over = True
        ATOMIC.reset(token)


@contextmanager
def _postponed_by_outage(database: ApplicationDatabase, advice: str = "") -> Generator[None]:
    """Use no attempt if one of Relet's own statements finds the database unreachable, read-only or busy."""
    try:
        yield
    except Exception as error:
        if database.is_outage(error):
            state = "read-only" if is_read_only(error) else "unreachable or busy"
            raise DatabaseOutage(f"the application's database is {state}", error) from error
        if advice and isinstance(error, database.statement_error):
            error.add_note(advice)
        raise


@contextmanager
def _postponed_if_outage_lasts(database: ApplicationDatabase) -> Generator[None]:
    """Use no attempt if the task's error looks like an outage, and a new transaction cannot write either."""
    try:
        yield
    except Exception as error:
        if database.is_outage(error):
            with (
                suppress(database.statement_error),  # Any other error of this check must not hide the task's.
                _postponed_by_outage(database),
                closing(database.begin_run()) as transaction,
                _first_write(transaction),
            ):
                check_writable(transaction.sql)
        raise


def warn_if_after_commit() -> None:
    """Warn if a commit hook of an atomic job enqueues, because no later run would repeat that hook."""
    transaction = ATOMIC.get()
    if transaction is not None and transaction.is_committed and not transaction.is_over and RUNNING.get(None):
        _LOG.warning(
            "an on_commit hook of an atomic task has enqueued a job or sent an event, which a crash after the commit "
            "would lose. Make that call in the task itself, where it commits with the task."
        )
