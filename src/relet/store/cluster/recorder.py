"""Records what a transaction changes: rows by SQLite's session extension, schema statements by their text."""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import apsw

from relet.errors import UsageError
from relet.store.cluster.copy import Copy
from relet.store.engine.link import ENDED_EARLY

_COMMENTS = r"(?:[\s;]+|--[^\n]*|/\*.*?\*/)*+"
_SCHEMA = re.compile(rf"{_COMMENTS}(?:create|alter|drop)\b", re.I | re.S)
_BLIND_TO_ROWS = re.compile(
    rf"{_COMMENTS}(?:create\s+(?:table|trigger|view)\b|drop\s+(?:trigger|view|index)\b|create\s+index[^(]*\([^()]*\)[\s;]*$)",
    re.I | re.S,
)
"""Followers run the statements of an entry before its rows. These have the same effect in either order."""


class _Traced(NamedTuple):
    """A schema statement that was about to run."""

    sql: str
    cookie: int
    after_rows: bool


class Recorder:
    """Belongs to one connection, on which it prevents every commit that the log does not have."""

    def __init__(self, copy: Copy) -> None:
        self.copy = copy
        self._idle = apsw.Session(copy.raw, "main")
        """Records nothing. A `delete from t` that is prepared while there is no session would never be recorded."""
        self._session = self._idle
        self._cookie = 0
        self._traced: list[_Traced] = []
        self._script: Sequence[str] = ()
        self.may_commit = False
        copy.raw.set_commit_hook(self._guard_commit)

    def _guard_commit(self) -> bool:
        """An exception here turns the commit into a rollback."""
        if not self.may_commit:
            raise UsageError(ENDED_EARLY)
        return False

    @contextmanager
    def recording(self) -> Generator[None]:
        """Within a transaction, from its start."""
        raw = self.copy.raw
        self._cookie, self._traced, self._script = self.copy.cookie(), [], ()
        self._session = apsw.Session(raw, "main")
        try:
            self._session.attach()
            raw.exec_trace = self._trace
            yield
        finally:
            raw.exec_trace = None
            self._session.close()

    def run_script(self, statements: Sequence[str]) -> None:
        """Run deterministic statements as the whole transaction. Only their text is sent, however many rows they change."""
        self._session.enabled = False
        self._script = statements
        for statement in statements:
            self.copy.driver.execute(statement)

    def changes(self) -> tuple[tuple[str, ...], bytes]:
        """Schema statements and patchset so far. Raises UsageError for what other nodes could not repeat."""
        statements = tuple(self._script or self._statements())
        if statements:
            self.copy.refuse_unreplicable()
        return statements, b"" if self._session.is_empty else self._session.patchset()

    def _trace(self, _cursor: apsw.Cursor, sql: str, _bindings: object) -> bool:
        if _SCHEMA.match(sql):
            self._traced.append(_Traced(sql, self.copy.cookie(), not self._session.is_empty))
        return True

    def _statements(self) -> list[str]:
        """Those that took effect: one that failed, changed nothing or was rolled back has not left the cookie higher."""
        kept: list[str] = []
        cookie = self.copy.cookie()
        for sql, before, after_rows in reversed(self._traced):
            if before < cookie:
                if after_rows and not _BLIND_TO_ROWS.match(sql):
                    raise UsageError(
                        f"In a cluster, `{sql.strip()}` has to come before the first row that its transaction writes. "
                        "Nothing was written. Move it to the start, or into a transaction of its own."
                    )
                kept.insert(0, sql)
                cookie = before
        if cookie != self._cookie:
            raise UsageError("In a cluster, only create, alter and drop may change the schema. Nothing was written.")
        return kept
