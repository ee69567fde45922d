"""Store bulk actions, such as retrying many jobs at once, and the jobs that they have selected.

The logic that carries out an action is in `relet.operations.bulk_steps`.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from relet.formats.textsafe import storable
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx
from relet.store.jobs.listing import job_row
from relet.store.jobs.reorder import job_params
from relet.store.port.admin import OPEN_BULK_STATES, BulkItem, BulkRow, JobTies
from relet.store.port.isolation import Selection
from relet.store.port.page import FIRST_ID, LAST_ID, page_size
from relet.store.port.rows import JobRow


class BulkMethods(StoreMethods):
    """Store methods that create bulk actions and record their progress."""

    @retry_transient
    def begin_bulk(self, action_id: bytes, request: str, by: str) -> None:
        """Add a bulk action in the state "selecting". Repeating the call does not add a second one."""
        with self._db.write() as tx:
            tx.run("bulk_new", id=action_id, request=request, by=storable(by))

    @retry_transient
    def lease_bulk(self, action_id: bytes, token: bytes, lease_us: int) -> BulkRow | None:
        """Lock a bulk action, such as a mass retry, for `lease_us` microseconds, in order to process its next jobs.

        Returns None if the action has finished, or if another caller has locked it.
        """
        with self._db.write() as tx:
            rows = tx.all("bulk_lease", id=action_id, token=token, lease_us=lease_us)
            return BulkRow(*rows[0]) if rows else None

    @contextmanager
    def fence_bulk(self, row: BulkRow, token: bytes) -> Generator[list[BulkItem] | None]:
        """Open a transaction in which a bulk action, such as a mass retry, changes its next jobs.

        The `with` block receives an empty list, and must append a `BulkItem` for each job that it handles. The items
        are committed together with the block's store calls. Until then, no other process can take over the bulk action
        or change its state.

        If that has already happened since `lease_bulk`, the block receives None instead of a list.
        """
        with self._db.long_transaction() as tx:
            items = list[BulkItem]()
            yield items if tx.all("bulk_fence", id=row.id, token=token, state=row.state) else None
            _write_items(tx, row, items)

    @retry_transient
    def settle_bulk(self, row: BulkRow, token: bytes, items: Sequence[BulkItem], state: str) -> None:
        """Save the progress of a bulk action, such as a mass retry, and release the lock taken with `lease_bulk`.

        Does nothing if the caller has already lost that lock. `state` becomes the action's new state, unless an
        operator has stopped or undone the action in the meantime.
        """
        with self._db.write() as tx:
            if tx.run("bulk_release", id=row.id, token=token, position=row.position):
                _write_items(tx, row, items)
                _change_state(tx, row.id, row.state, state)

    @retry_transient
    def move_bulk(self, action_id: bytes, former: Sequence[str], state: str) -> bool:
        """Change the state of a bulk action. Returns False if it was in none of the `former` states."""
        with self._db.write() as tx:
            return any(_change_state(tx, action_id, former_state, state) for former_state in former)


def _write_items(tx: Tx, row: BulkRow, items: Sequence[BulkItem]) -> None:
    # Remove duplicates: a job is listed twice if its state changed while the jobs were being selected.
    latest = {item.job_id: item for item in items}
    tx.many("bulk_item_put", [{"id": row.id, **item._asdict()} for item in latest.values()])


def _change_state(tx: Tx, action_id: bytes, former: str, state: str) -> bool:
    return tx.run("bulk_move", id=action_id, former=former, state=state, done=int(state not in OPEN_BULK_STATES)) > 0


def prune_bulk_actions(older_us: int, limit: int, tx: Tx, selection: Selection) -> int:
    """Delete old finished bulk actions, and return how many were processed.

    An action has one row for each job that it affected. One call deletes at most `limit` of those per action, so a
    large action takes several calls.
    """
    old = selection.take(tx.all("bulk_old", older_us=older_us, limit=selection.read_limit), "bulk action")
    for (action_id,) in old:
        if tx.run("bulk_prune_items", id=action_id, limit=limit) < limit:
            tx.run("bulk_prune", id=action_id)
    return len(old)


class BulkReading(StoreMethods):
    """Read-only queries for bulk actions."""

    def bulk_actions(self, limit: int, only: bytes | None = None) -> list[BulkRow]:
        """Return the newest bulk actions, or just the one whose id is `only`."""
        with self._db.read() as tx:
            rows = tx.all("bulk_rows", least=only or FIRST_ID, before=only or LAST_ID, limit=page_size(limit))
            return [BulkRow(*row) for row in rows]

    def open_bulk_actions(self) -> list[bytes]:
        """Return the ids of the bulk actions that have work left, oldest first."""
        return [action_id for (action_id,) in self._read_rows("bulk_open")]

    def bulk_items(self, action_id: bytes, outcome: str, limit: int, after: bytes | None = None) -> list[BulkItem]:
        """Return a page of the jobs that a bulk action has handled with this outcome, such as "skipped", oldest first."""
        with self._db.read() as tx:
            rows = tx.all("bulk_items", id=action_id, outcome=outcome, past=after or FIRST_ID, limit=page_size(limit))
            return [BulkItem(*row) for row in rows]

    def waiting_bulk_items(self, action_id: bytes, limit: int, before: bytes | None) -> list[BulkItem]:
        """Return a page of a bulk action's unprocessed jobs, keeping only the jobs in the state `waiting`.

        The page starts below the job id `before`, newest first. `limit` is applied before the filter on state, so more
        pages may follow a short page.
        """
        rows = self._read_rows("bulk_items_waiting", id=action_id, before=before or LAST_ID, limit=page_size(limit))
        return [BulkItem(*row) for row in rows]

    def jobs_by_id(self, job_ids: Sequence[bytes]) -> dict[bytes, JobRow]:
        """Return the row of each of these jobs that exists."""
        with self._db.read() as tx:
            return {row[0]: job_row(row) for row in tx.each("insight_job", job_params(job_ids))}

    def job_ties(self, job_ids: Sequence[bytes]) -> dict[bytes, JobTies]:
        """Return these facts about each job, by job id.

        - Whether it depends on other jobs.
        - Whether it is a flow.
        - When it is due, unless a customer's pause or throttle, or a circuit breaker, has postponed it.
        """
        with self._db.read() as tx:
            return {
                job_id: JobTies(bool(has_parents), bool(is_flow), None if postponed_by else run_at)
                for job_id, has_parents, is_flow, run_at, postponed_by in tx.each("bulk_job_ties", job_params(job_ids))
            }

    def bulk_counts(self, action_id: bytes) -> dict[str, int]:
        """Count the jobs of a bulk action by outcome."""
        with self._db.read() as tx:
            return {outcome: int(count) for outcome, count in tx.all("bulk_counts", id=action_id)}
