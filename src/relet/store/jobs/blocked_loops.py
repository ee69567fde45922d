"""Keep the workers' reports that their event loop is blocked."""

from __future__ import annotations

import msgspec

from relet.rules.monitoring.blocked_loop import BlockedLoop
from relet.runtime.clock import MINUTE
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx
from relet.store.jobs.run_locks import read_reports

LOOPS = "blocked-loops"
"""The key of the reports among the store's expiring values."""
KEEP_US = MINUTE


class BlockedLoopMethods(StoreMethods):
    """The store methods with which a worker reports that an async task blocks its event loop."""

    def report_blocked_loop(self, loop: BlockedLoop) -> None:
        """Add or renew the report of a worker. It expires by itself."""
        self._put_blocked_loop(loop, KEEP_US)

    def withdraw_blocked_loop(self, loop: BlockedLoop) -> None:
        """Let a report expire at once."""
        self._put_blocked_loop(loop, 0)

    def _put_blocked_loop(self, loop: BlockedLoop, keep_us: int) -> None:
        value = msgspec.json.encode(loop).decode()
        with self._db.single_write() as tx:
            tx.run("adapter_value_put", key=LOOPS, field=loop.session_id.hex(), value=value, keep_us=keep_us)

    @retry_transient
    def blocked_loops(self) -> list[BlockedLoop]:
        """Return the unexpired reports of live workers, up to a limit."""
        with self._db.single_read() as tx:
            return read_blocked_loops(tx)


def read_blocked_loops(tx: Tx) -> list[BlockedLoop]:
    """Leave out the reports of ended sessions, because a restarted worker may have the same name."""
    return [loop for loop in read_reports(tx, LOOPS, BlockedLoop) if _is_live(tx, loop.session_id)]


def _is_live(tx: Tx, session_id: bytes) -> bool:
    return any(has_lease for _, _, has_lease, _ in tx.all("session_state", session_id=session_id))
