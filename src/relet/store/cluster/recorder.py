"""Record the changes of a transaction, so that the other nodes of the cluster can apply them.

SQLite's session extension records changed rows. Schema statements are recorded as text.

Recording a row costs more than writing it, which matters for statements that claim or finish hundreds of jobs. These
are "replayed" instead: their SQL and parameters are sent, and every node executes them. Such a statement starts with
the marker `REPLAYABLE`. Its effect must depend only on its parameters and the contents of the tables.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import apsw

from relet.errors import UsageError
from relet.store.cluster.counters import Counters, counter_statements, read_counters
from relet.store.cluster.log import Replayed
from relet.store.cluster.replica import Replica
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
"""Matches the schema statements that may safely follow row changes within one transaction.

Other nodes always run a transaction's schema statements first, and apply its rows afterwards. For these statements,
that order makes no difference.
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
    """Records the changes made on one connection, and blocks every commit that is not in the replicated log."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self._idle_session = apsw.Session(replica.raw, "main")
        """A change recorder of SQLite's session extension that records nothing, and only keeps the extension active.

        If a `delete from t` is prepared while no such recorder exists, SQLite never reports the rows that it deletes.
        """
        self._session = self._idle_session
        self._cookie = 0
        self._counters: Counters
        self._traced: list[_TracedStatement] = []
        self._script: Sequence[str] = ()
        self._earlier: list[bytes | Replayed] = []
        self._replays: bool | None = False
        """Whether other nodes receive this transaction's bulk statements as SQL text, instead of their changed rows.

        Only statements marked `REPLAYABLE` qualify. The value is None until the first of them runs. It then becomes
        True, unless triggers could fire.
        """
        self._running: tuple[str, Any, int] | None = None
        """The running statement that is replicated as SQL text instead of as row changes, or None.

        The tuple holds its SQL, its values and the connection's change count before it started.
        """
        self.may_commit = False
        replica.raw.set_commit_hook(self._guard_commit)
        # This disables `pragma writable_schema`, whose changes would not be recorded.
        replica.raw.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)

    def _guard_commit(self) -> bool:
        """Reject a commit whose changes are not in the log.

        An exception in this hook turns the commit into a rollback.
        """
        if not self.may_commit:
            raise UsageError(ENDED_EARLY)
        return False

    @contextmanager
    def recording(self, *, replays: bool) -> Generator[None]:
        """Record the changes made in the `with` block, which must begin at the start of a transaction.

        `replays` allows some statements to be replicated as SQL text. Set it only if all nodes can read the log entry
        format that this needs (see `Entry.earlier`).
        """
        raw = self.replica.raw
        self._cookie = self.replica.cookie()
        self._counters = read_counters(self.replica.driver)
        self._traced = []
        self._script = ()
        self._earlier, self._replays, self._running = [], None if replays else False, None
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
        """Run deterministic statements as the whole transaction.

        Other nodes receive only their SQL text, however many rows they change.
        """
        self._session.enabled = False
        self._script = statements
        for statement in statements:
            self.replica.driver.execute(statement)

    def changes(self) -> tuple[tuple[str, ...], tuple[bytes | Replayed, ...], bytes]:
        """Return the transaction's changes, in the form in which they are sent to the other nodes.

        The tuple has three parts, in the order in which they are applied: the schema statements, the data changes up to
        the last statement that is sent as SQL text (see `Entry.earlier`), and the remaining row changes in SQLite's
        binary "patchset" format. Raises UsageError for changes that other nodes could not reproduce.
        """
        self._end_replayed()
        statements = tuple(self._script or self._effective_statements())
        if statements:
            self.replica.refuse_unreplicable()
        return statements, tuple(self._earlier), b"" if self._session.is_empty else self._session.patchset()

    def counter_changes(self, statements: Sequence[str]) -> list[str]:
        """Return SQL that replicates changes to SQLite's counters, such as `autoincrement` sequences.

        Other nodes run it after the schema statements `statements`. Raises UsageError.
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
        # From the first savepoint on, send changed rows instead of SQL text to the other nodes. SQL text that is
        # already recorded would not be undone by a rollback to the savepoint.
        elif _SAVEPOINT.match(sql):
            self._replays = False
        # Block writes to attached databases. The authorizer callback slows down every new statement, so set it only
        # now.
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
        """Record the SQL text of the statement that just ran, so that other nodes execute it too.

        A statement that failed or changed no rows is not recorded.
        """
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
