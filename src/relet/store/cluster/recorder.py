"""Record the changes of a transaction, so that the other nodes of the cluster can apply them.

Normally the changed rows are recorded, with SQLite's session extension. Schema changes are recorded as SQL text.

Recording a row takes longer than writing it, which slows down statements that claim or finish hundreds of jobs. Such a
statement is "replayed" instead: its SQL and parameters are recorded, and every node executes it. To be replayed, a
statement must start with the comment in `REPLAYABLE`. Its effect must depend only on its parameters and the contents of
the tables.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import apsw

from relet.errors import UsageError
from relet.store.cluster.log import Replayed
from relet.store.cluster.replica import Counters, Replica, counter_statements, read_counters
from relet.store.db.db_connection import ENDED_EARLY

REPLAYABLE = "/* replayable */"

_COMMENTS = r"(?:[\s;]+|--[^\n]*|/\*.*?\*/)*+"
_SCHEMA = re.compile(rf"{_COMMENTS}(?:create|alter|drop)\b", re.I | re.S)
_SAVEPOINT = re.compile(rf"{_COMMENTS}savepoint\b", re.I | re.S)
_REMOVES_TABLE = re.compile(rf"{_COMMENTS}(?:drop|alter(?=.*rename)){_COMMENTS}table\b", re.I | re.S)
_ATTACH = re.compile(rf"{_COMMENTS}attach\b", re.I | re.S)
_INDEPENDENT_OF_ROWS = re.compile(
    rf"{_COMMENTS}(?:create\s+(?:table|trigger|view)\b|drop\s+(?:trigger|view|index)\b|create\s+index[^(]*\([^()]*\)[\s;]*$)",
    re.I | re.S,
)
"""Matches the schema statements, such as CREATE TABLE, that a transaction may run after it has changed rows.

The other nodes replay a transaction in a different order: schema statements first, then row changes. The statements
matched here have the same effect in either order.
"""


class _TracedStatement(NamedTuple):
    """A statement that changes the schema, as seen just before it ran.

    `cookie` is SQLite's schema version at that moment. `after_rows` is true if the transaction had already written
    rows.
    """

    sql: str
    cookie: int
    after_rows: bool


class ChangeRecorder:
    """Records the changes on one SQLite connection, and blocks their commit until they are in the replicated log."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self._idle_session = apsw.Session(replica.raw, "main")
        """A change-tracking session of SQLite that is never read. It stays open to work around a quirk.

        If `delete from t` is prepared while no session exists, SQLite never tracks the rows that it removes.
        """
        self._session = self._idle_session
        self._cookie = 0
        self._counters: Counters
        self._traced: list[_TracedStatement] = []
        self._script: Sequence[str] = ()
        self._earlier: list[bytes | Replayed] = []
        self._replays: bool | None = False
        """Whether this transaction's statements may be replayed.

        Replaying is unsafe if a trigger could fire, because the trigger might write different values on each node.
        None means that the triggers have not been checked yet, which happens at the first replayable statement.
        """
        self._running: tuple[str, Any, int] | None = None
        """The running statement if it is replayed, as (SQL, parameters, the count of changed rows before it began)."""
        self.may_commit = False
        replica.raw.set_commit_hook(self._guard_commit)
        # Forbid `pragma writable_schema`, because schema changes made that way would not be replicated.
        replica.raw.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)

    def _guard_commit(self) -> bool:
        """Reject a local commit whose changes are not in the cluster's replication log yet.

        This is SQLite's commit hook, so raising an exception turns the commit into a rollback.
        """
        if not self.may_commit:
            raise UsageError(ENDED_EARLY)
        return False

    @contextmanager
    def recording(self) -> Generator[None]:
        """Record the changes made in the block, which must be entered at the start of a transaction."""
        raw = self.replica.raw
        self._cookie = self.replica.cookie()
        self._counters = read_counters(self.replica.driver)
        self._traced = []
        self._script = ()
        self._earlier, self._replays, self._running = [], None, None
        self._begin_session()
        try:
            raw.exec_trace = self._trace
            yield
        finally:
            raw.exec_trace = None
            self._session.close()

    def _begin_session(self) -> None:
        self._session = apsw.Session(self.replica.raw, "main")
        self._session.attach()

    def run_script(self, statements: Sequence[str]) -> None:
        """Run SQL statements, and replicate them as SQL text that the other nodes execute too.

        Normally, the other nodes receive the changed rows. The statements must be deterministic, and the transaction
        must contain nothing else.
        """
        self._session.enabled = False
        self._script = statements
        for statement in statements:
            self.replica.driver.execute(statement)

    def changes(self) -> tuple[tuple[str, ...], tuple[bytes | Replayed, ...], bytes]:
        """Return the transaction's changes in three parts, which the other nodes apply in this order.

        1. The schema changes, as SQL.
        2. The changes up to the last bulk write. Bulk writes are SQL statements, and the other changes are rows.
        3. The rows that changed after that, in SQLite's binary "patchset" format.

        Raises UsageError if the changes cannot be replicated.
        """
        self._end_replayed()
        statements = tuple(self._script or self._effective_statements())
        if statements:
            self.replica.refuse_unreplicable()
        return statements, tuple(self._earlier), b"" if self._session.is_empty else self._session.patchset()

    def counter_changes(self, statements: Sequence[str]) -> list[str]:
        """Return SQL that copies changes of SQLite's counters, such as `autoincrement` sequences, to other nodes.

        `statements` are the transaction's schema changes, which the other nodes run first. Raises UsageError.
        """
        return counter_statements(
            self.replica.driver, self._counters, removed_table=any(map(_REMOVES_TABLE.match, statements))
        )

    def _trace(self, _cursor: apsw.Cursor, sql: str, values: Any) -> bool:
        self._end_replayed()
        if sql.startswith(REPLAYABLE):
            self._begin_replayed(sql, values)
        elif _SCHEMA.match(sql):
            self._replays = False
            self._traced.append(
                _TracedStatement(sql, self.replica.cookie(), bool(self._earlier) or not self._session.is_empty)
            )
        # A transaction with a savepoint may undo some of its statements with ROLLBACK TO.
        # The other nodes must not execute those, so from here on send the changed rows instead of the SQL.
        elif _SAVEPOINT.match(sql):
            self._replays = False
        # Block writes to attached databases, which are not replicated.
        # SQLite's authorizer callback slows down every new statement, so it is installed only after an ATTACH.
        elif _ATTACH.match(sql):
            self.replica.raw.authorizer = _refuse_attached_writes
        return True

    def _begin_replayed(self, sql: str, values: Any) -> None:
        if self._replays is None:
            self._replays = not self.replica.fires_triggers()
        if not self._replays:
            return
        if not self._session.is_empty:
            self._earlier += filter(None, [self._session.patchset()])
            self._session.close()
            self._begin_session()
        self._session.enabled = False
        self._running = sql, values, self.replica.raw.total_changes()

    def _end_replayed(self) -> None:
        """Record the replayed statement that just ran, unless it failed or changed no rows."""
        if self._running is not None:
            (sql, values, before), self._running = self._running, None
            self._session.enabled = True
            if rows := self.replica.raw.total_changes() - before:
                self._earlier.append(Replayed(sql, tuple(values or ()), rows))

    def _effective_statements(self) -> list[str]:
        """Return the schema statements of this transaction that really changed the schema.

        They are recognized by an increase of SQLite's schema version. Statements that failed, changed nothing or were
        rolled back are omitted.
        """
        effective: list[str] = []
        cookie = self.replica.cookie()
        for sql, before, after_rows in reversed(self._traced):
            if before < cookie:
                if after_rows and not _INDEPENDENT_OF_ROWS.match(sql):
                    raise UsageError(
                        f"In a cluster, `{sql.strip()}` has to come before the first row that its transaction writes, "
                        "because it changes the schema. Nothing was written. Move it to the start, or into a "
                        "transaction of its own."
                    )
                effective.insert(0, sql)
                cookie = before
        if cookie != self._cookie:
            raise UsageError(
                "In a cluster, only create, alter and drop statements may change the schema, and this transaction "
                "changed it in another way. Nothing was written."
            )
        return effective


def _refuse_attached_writes(
    action: int, _table: object, _column: object, database: str | None, _trigger: object
) -> int:
    if action in (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE) and database not in ("main", "temp"):
        raise UsageError(
            f"A cluster does not replicate the attached database {database}, so a transaction may only read it. "
            "Keep the table in the store, or write to that database through a connection of your own."
        )
    return apsw.SQLITE_OK
