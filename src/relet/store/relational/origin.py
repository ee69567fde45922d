"""The store methods for its identity: its name, whether it is a copy, and what a restore may have lost."""

from __future__ import annotations

from relet.job.job import options_of
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.copies import adopt, is_copy
from relet.store.flows.reading import flows_among, step_key_params


class OriginReading(StoreMethods):
    """The store methods that read its identity."""

    def origin(self) -> str:
        """Return an identifier that is unique to this store. A copy of the database has the same identifier."""
        return next(iter(self.origins()), "")  # A test's fixture may have emptied the table.

    def origins(self) -> list[str]:
        """Return the store's names. It has several only if the dump of another store was loaded over it."""
        return [name for (name,) in self._read_rows("origin")]

    def is_copy(self) -> bool:
        """Return whether the store is a copy or a restored backup that has been neither adopted nor detached."""
        with self._db.read() as tx:
            return is_copy(tx)

    def restored_at(self) -> int | None:
        """Return the time before which a flow must have begun to have lost events in a restore, or None."""
        return next((at for (at,) in self._read_rows("origin_restored_at")), None)

    def may_have_lost_events(self, flow_id: bytes) -> bool:
        """Return whether this round of a flow, or that of a flow above it, began before a backup that was restored."""
        if (restored_at := self.restored_at()) is None:
            return False
        with self._db.read() as tx:
            while flows := flows_among(tx, [flow_id]):
                (flow,) = flows
                if (flow.round_at or flow.created_at) <= restored_at:
                    return True
                ((options,),) = tx.all("origin_job_options", job_id=flow_id)
                parent = options_of(options).flow
                if flow.round > 1 or not parent:
                    break
                flow_id = bytes.fromhex(parent)
        return False


class OriginMethods(StoreMethods):
    """The store methods that change its identity."""

    @retry_transient
    def adopt(self, *, nothing_lost: bool = False) -> None:
        """Make this store the original, and advance its sequences. Raises Refused if it holds the rows of two stores.

        Unless `nothing_lost` is true, `Insights.may_have_lost_events` becomes true for the flows that it holds.
        """
        with self._db.write() as tx:
            adopt(tx, nothing_lost=nothing_lost)

    @retry_transient
    def end_restore_holds(self, by: str) -> int:
        """Let all waits time out as usual again, including those that a restore has kept open. Return their number."""
        with self._db.write() as tx:
            tx.run("origin_forget_restore")
            waits = [step_key_params(wait) | {"by": by} for wait in sorted(tx.all("restored_waits"))]
            return sum(tx.counts("step_skip", waits)) if waits else 0

    def record_database(self) -> None:
        """Record PostgreSQL's id of the database, so that a copy which uses it as a template is recognized."""
