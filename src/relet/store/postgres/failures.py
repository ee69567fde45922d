"""Convert PostgreSQL errors into store errors whose messages explain the effect on the data and what to do."""

from __future__ import annotations

import psycopg

from relet.errors import (
    Contended,
    OutcomeUnknown,
    SchemaMismatch,
    StoreError,
    StoreFull,
    StoreUnavailable,
    Unstorable,
)
from relet.store.db.db_connection import Deadlocked
from relet.store.db.moved import moved_error
from relet.store.db.tables import missing_table_error

CONNECTION_LOST = ("08", "57P")
"""SQLSTATE prefixes that mean a lost connection: connection exceptions, and a server that is stopping or starting."""
TRANSACTION_TIMED_OUT = ("25P03", "25P04")
"""SQLSTATEs for a transaction that the server ended because it was idle or open for too long.

The connection is closed and nothing was written, even if the commit had been sent.
"""

READ_ONLY = "25006"
"""The SQLSTATE of a read-only server: a standby, or a primary before a switchover. Nothing was written."""

STATEMENTS_LOST = ("26000", "42P05")
"""SQLSTATEs for a missing or duplicate prepared statement, for example after a pooler has stopped keeping them.

Nothing was written, and a new connection will work.
"""


class AlreadyThere(StoreError):
    """An inserted row already exists, and nothing was written. The store handles this error internally."""


DATA_ERRORS = ("22001", "22003", "22021", "2203", "22P0", "54")
"""SQLSTATE prefixes for values that cannot be stored because of their length, range, characters, format or size.

Violated constraints, a division by zero and errors from user-added triggers are not counted as faults of the data.
"""

SERVER_PROBLEMS = ("53", "58", "42501")
"""SQLSTATE prefixes for problems of the server: lack of resources, system errors and missing privileges.

These errors are not caused by the data, so callers must not react by changing the data that they write.
"""

_ERRORS_BY_SQLSTATE: dict[str, type[StoreError]] = {
    "23505": AlreadyThere,
    "40001": Contended,  # serialization failure
    "40P01": Deadlocked,
    "55P03": Contended,  # lock timeout
    "57014": Contended,  # statement timeout
    "25P02": Contended,  # an earlier statement of the transaction failed
    "53100": StoreFull,  # disk full
    "53200": StoreFull,  # out of memory
    **dict.fromkeys(STATEMENTS_LOST, Contended),
    READ_ONLY: StoreUnavailable,
    "53300": StoreUnavailable,  # too many connections
    "55000": StoreUnavailable,  # not in the prerequisite state, such as during recovery
    "28000": StoreUnavailable,
    "28P01": StoreUnavailable,
    "3D000": StoreUnavailable,  # no such database
    "3F000": SchemaMismatch,
    "42P01": SchemaMismatch,
    "42703": SchemaMismatch,
    "42883": SchemaMismatch,
}
_ADVICE: dict[type[StoreError], str] = {
    Contended: "Nothing was written; repeat the call.",
    Deadlocked: "Nothing was written; repeat the call.",
    StoreFull: "Nothing was written, and existing data is intact. Free disk space or memory on the server and "
    "repeat the call.",
    StoreUnavailable: "Nothing was written. Check the server and the URL (relet doctor); repeating the call is safe.",
    OutcomeUnknown: "The write may or may not have happened. Repeating the same call is safe.",
    SchemaMismatch: "Nothing was written. Create or update the tables with: relet migrate",
}


class DeadlinePassed(psycopg.OperationalError):
    """The server did not answer within the client's deadline. The connection is closed."""


def is_connection_lost(error: psycopg.Error) -> bool:
    """Return whether the error means that the connection is lost."""
    state = error.sqlstate
    return (state is None and isinstance(error, psycopg.OperationalError)) or (
        state is not None and state.startswith((*CONNECTION_LOST, *TRANSACTION_TIMED_OUT))
    )


def translate(error: psycopg.Error, shown: str, *, committing: bool) -> StoreError:
    """Convert a psycopg error into a StoreError. `committing` is True if a commit may already have been sent."""
    if moved := moved_error(error):
        return moved
    state = error.sqlstate or ""
    kind = _ERRORS_BY_SQLSTATE.get(state) or _error_class_by_prefix(state)
    if kind is SchemaMismatch and (missing := missing_table_error("postgres", shown, error)):
        return missing
    if is_notify_queue_full(error) or _has_missed_new_partition(error):
        kind = Contended
    elif is_connection_lost(error):
        kind = OutcomeUnknown if committing and error.sqlstate not in TRANSACTION_TIMED_OUT else StoreUnavailable
    advice = _ADVICE.get(kind, "Nothing was written. The error text comes from PostgreSQL.")
    return kind(f"PostgreSQL store {shown}: {_message(error)}. {advice}")


def is_notify_queue_full(error: psycopg.Error) -> bool:
    """Return whether a commit failed because the server's NOTIFY queue is full.

    An oversized value causes the same SQLSTATE. The two cases are distinguished by the name of the server function that
    raised the error, which does not depend on the server's language.
    """
    return error.sqlstate == "54000" and error.diag.source_function == "PreCommit_Notify"


def _has_missed_new_partition(error: psycopg.Error) -> bool:
    """Return whether a row was sent to the default partition while the partition for its day was being attached."""
    return error.sqlstate == "23514" and error.diag.source_function == "ExecPartitionCheckEmitError"


def _error_class_by_prefix(state: str) -> type[StoreError]:
    if state.startswith(DATA_ERRORS):
        return Unstorable
    return StoreUnavailable if state.startswith(SERVER_PROBLEMS) else StoreError


def _message(error: psycopg.Error) -> str:
    """Return the error's message without the detail lines, which may quote user data."""
    if error.sqlstate:
        return (error.diag.message_primary or type(error).__name__).rstrip(".")
    return " ".join(str(error).split()).rstrip(".")[:500] or type(error).__name__
