"""Make the database locks that an atomic task releases last until its commit.

The task commits only after it has returned. If a lock ended before that, its next holder would read the rows from before
the commit, and one of the two updates would be lost.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.store.external_tx.application import Sql

_UNLOCK = re.compile(r"\b(?:pg_advisory_unlock\w*|release_lock|release_all_locks)\s*\(", re.IGNORECASE)
_OWN_LOCKS = "from pg_catalog.pg_locks where locktype = 'advisory' and pid = pg_backend_pid() and granted"
_LIST = f"select classid, objid, objsubid, mode {_OWN_LOCKS}"
_EXTEND = f"""
select classid, objid, objsubid, mode, case
    when objsubid = 1 and mode = 'ExclusiveLock' then pg_try_advisory_xact_lock(key)
    when objsubid = 1 then pg_try_advisory_xact_lock_shared(key)
    when mode = 'ExclusiveLock' then pg_try_advisory_xact_lock(cast(classid as integer), cast(objid as integer))
    else pg_try_advisory_xact_lock_shared(cast(classid as integer), cast(objid as integer)) end
from (select *, cast(classid as bigint) << 32 | cast(objid as bigint) as key {_OWN_LOCKS}) as own
"""
"""Takes each advisory lock of the session for its transaction too. A lock's holder never has to wait for that."""


class HeldLocks:
    """The locks that one call of an atomic task has released."""

    def __init__(self, sql: Sql) -> None:
        self._sql = sql
        self._extended: set[tuple[Any, ...]] = set()
        self._has_lost_one = False

    def note_statement(self, statement: str, *, is_in_transaction: bool) -> None:
        """Extend the session's locks if this statement is about to release one. Only PostgreSQL can do that."""
        if not _UNLOCK.search(statement):
            return
        if is_in_transaction and self._sql.vendor == "postgresql":
            self._extended.update(tuple(row[:4]) for row in self._sql.rows(_EXTEND))
        else:
            self._has_lost_one = True

    def are_intact(self) -> bool:
        """Return whether all released locks are still held. The rollback of a savepoint ends those that it had extended."""
        if self._has_lost_one:
            return False
        return not self._extended or self._extended <= {tuple(row) for row in self._sql.rows(_LIST)}
