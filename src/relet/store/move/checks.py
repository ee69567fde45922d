"""Check whether a store can be moved to another database.

Each check returns a message that names the problem and its fix, or an empty string.
"""

from __future__ import annotations

from relet.errors import Refused
from relet.store.db.migrate import newest
from relet.store.move.database import Database, Transaction
from relet.store.move.record import Phase

_WORK = {"job": "jobs", "inbox": "rows in its inbox", "event": "events"}


def refuse(obstacle: str) -> None:
    """Raise Refused with the message `obstacle`, unless the message is empty."""
    if obstacle:
        raise Refused(obstacle)


def running_workers(url: str, tx: Transaction) -> str:
    """Return an error message if workers are running on the store that is to be moved, or else an empty string.

    A job that runs during the move could not save its result, and would run again.
    """
    workers = tx.live_workers()
    if not workers:
        return ""
    return (
        f"Workers are running on {url}: {', '.join(workers)}. No job was moved. Stop them, and run the command "
        "again. A worker that was killed counts until its lease has lapsed."
    )


def not_owner(url: str, tx: Transaction) -> str:
    if tx.owns_tables():
        return ""
    return (
        f"The role in {url} does not own Relet's tables, so it cannot close the store. No job was moved. "
        "Use the role that runs relet migrate."
    )


def target_in_use(url: str, tx: Transaction) -> str:
    present = tx.table_names()
    for table, description in _WORK.items():
        if table in present and tx.has_rows(table):
            return (
                f"The target {url} already has {description}, and a move cannot merge two stores. No job was moved. "
                "Use a new file, database, schema or cluster as the target."
            )
    return running_workers(url, tx)


def target_taken(target: Database, origin: str) -> str:
    """Return an error message if the target database is still part of another `relet move`, or else "".

    There are two cases:

    - The other move is still copying jobs to or from the target.
    - The other move has left the target closed, with data from a different store or schema version.

    `origin` is the id of the store that is to be moved now.
    """
    record = target.record
    if record is None:
        return ""
    if record.phase in (Phase.LEAVING, Phase.SWITCHED, Phase.OPEN):
        return (
            f"Jobs or history are still being copied between the target {target.url} and {record.other_url}. No job "
            "was moved. Let that relet move command finish first, or run it again if it has stopped."
        )
    if record.origin != origin or target.version != newest(target.engine):
        return (
            f"The target {target.url} was closed by a move of another store or schema version, together with "
            f"{record.other_url}. No job was moved. Use a new file, database, schema or cluster as the target."
        )
    return ""


def schema_too_new(database: Database) -> str:
    if database.version <= newest(database.engine):
        return ""
    return (
        f"Store {database.url} has schema version {database.version}, which may have tables that this Relet does not "
        "know. No job was moved. Install the newer Relet here."
    )


def schema_too_old(source: Database) -> str:
    if source.version >= newest(source.engine):
        return ""
    return (
        f"Store {source.url} has schema version {source.version}, and a move needs {newest(source.engine)}. No job was "
        f"moved. Bring it up to date with: relet migrate --url {source.url}"
    )
