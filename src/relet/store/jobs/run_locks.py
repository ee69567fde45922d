"""Keep the workers' reports of jobs that are blocked by an earlier run, or that wait for their database."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from relet.formats.envelope import key_of
from relet.runtime.clock import DAY, MINUTE
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx, now_in
from relet.store.port.run_locks import BlockedRun, Blocker, DatabaseWait

T = TypeVar("T")

REPORTS = "blocked-runs"
WAITS = "database-waits"
"""The keys of the reports among the store's expiring values."""
MAX_REPORTS = 200
KEEP_POSTPONED_US = 5 * MINUTE
"""Each run of a postponed job renews its report, but may first have to wait in its queue."""
KEEP_RUNNING_US = DAY


class RunLocksMethods(StoreMethods):
    """The store methods with which workers report what keeps their runs from writing."""

    def report_blocked_run(self, run: BlockedRun) -> None:
        """Add or renew the report about a job. It expires by itself."""
        field = run.job_id.hex()
        keep_us = KEEP_RUNNING_US if run.blocker is Blocker.STORE else KEEP_POSTPONED_US
        with self._db.write() as tx:
            now = now_in(tx)
            earlier = _decoded(tx.all("blocked_run", key=REPORTS, field=field), BlockedRun)
            since_at = next((each.since_at for each in earlier if each.pid == run.pid), now)
            value = msgspec.json.encode(replace(run, since_at=since_at, seen_at=now)).decode()
            tx.run("adapter_value_put", key=REPORTS, field=field, value=value, keep_us=keep_us)

    @retry_transient
    def blocked_runs(self) -> list[BlockedRun]:
        """Return the unexpired reports, up to a limit."""
        with self._db.single_read() as tx:
            return read_reports(tx, REPORTS, BlockedRun)

    def report_database_wait(self, wait: DatabaseWait) -> None:
        """Add or renew the report about a task. It expires by itself."""
        with self._db.write() as tx:
            now = now_in(tx)
            earlier = _decoded(tx.all("blocked_run", key=WAITS, field=wait.task), DatabaseWait)
            since_at = earlier[0].since_at if earlier else now
            value = msgspec.json.encode(replace(wait, since_at=since_at, seen_at=now)).decode()
            tx.run("adapter_value_put", key=WAITS, field=wait.task, value=value, keep_us=KEEP_POSTPONED_US)

    @retry_transient
    def database_waits(self) -> list[DatabaseWait]:
        """Return the unexpired reports, up to a limit."""
        with self._db.single_read() as tx:
            return read_reports(tx, WAITS, DatabaseWait)


def read_reports(tx: Tx, key: str, kind: type[T]) -> list[T]:
    """Return the unexpired reports under a key, up to a limit."""
    return _decoded(tx.all("blocked_runs", key=key, limit=MAX_REPORTS), kind)


def _decoded(rows: Iterable[Row], kind: type[T]) -> list[T]:
    """Decode reports, except those whose encryption key this process lacks."""
    return [msgspec.json.decode(value, type=kind) for (value,) in rows if not key_of(value)]
