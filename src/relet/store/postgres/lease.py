"""Read which jobs a worker still owns, and whether an operator has asked it to stop or to cancel a job.

A worker makes this check every second, but usually only for the jobs that it knows it is running. It rarely asks for
the list of all its jobs, because that query can be slow. Each finished job leaves a dead index entry behind, and vacuum
cannot remove those while an old transaction is open.
"""

from __future__ import annotations

from relet.errors import Contended
from relet.store.db.db_connection import Tx
from relet.store.jobs import recovery
from relet.store.port.store import KnownClaims
from relet.store.port.values import SessionStatus
from relet.store.postgres.arrays import ids, integers
from relet.store.postgres.db_connection import PostgresDbConnection

LIST_CLAIMS_TIMEOUT_MS = 2_000
"""The timeout of the query that lists a worker's claimed jobs when the worker renews its lease.

If the query times out, the renewal checks only the jobs that the worker reports as running.
"""


def read_session_state(tx: Tx, session_id: bytes, known: KnownClaims = None) -> SessionStatus:
    """Return the jobs that a worker still owns (only those in `known`, if given), and any operator requests for it."""
    if known is None:
        return recovery.read_session_status(tx, session_id)
    known_ids = ids([job_id for job_id, _ in known])
    epochs = integers([epoch for _, epoch in known])
    return recovery.read_session_status(tx, session_id, "session_known", known_ids=known_ids, epoch_integers=epochs)


def read_idle_state(db: PostgresDbConnection, session_id: bytes) -> SessionStatus | None:
    """Read the status of a worker that has no running jobs, using only one statement.

    Returns None if the worker's registration has expired or ended, or if a circuit breaker is open. The caller must
    then use `read_session_state`.
    """
    with db.single_read() as tx:
        state = tx.all("session_state", session_id=session_id)
    return next(
        (
            SessionStatus(True, now, verb=verb)
            for verb, now, live, has_open_breaker in state
            if live and not has_open_breaker
        ),
        None,
    )


def read_state_with_all_claims(db: PostgresDbConnection, session_id: bytes, known: KnownClaims) -> SessionStatus:
    """Read a worker's status after a lease renewal, including all the jobs that the worker owns.

    If listing all jobs times out, check only the jobs in `known`. Raising the timeout error would make the successful
    renewal look like a failure.
    """
    try:
        with db.read() as tx:
            tx.connection.execute(f"set local statement_timeout = {LIST_CLAIMS_TIMEOUT_MS}".encode())
            return read_session_state(tx, session_id)
    except Contended:
        if known is None:
            raise
    with db.read() as tx:
        return read_session_state(tx, session_id, known)
