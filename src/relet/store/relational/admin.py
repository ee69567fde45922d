"""The store methods for operators. Those for failure causes, saved searches and app releases are implemented here."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial

from relet.formats.envelope import PREFIX
from relet.formats.textsafe import storable
from relet.rules.limits.customer import PARKED_US
from relet.rules.monitoring.cause import Cause, CauseHistory, cause_key, group_by_cause, update_history
from relet.rules.webhooks import webhook
from relet.runtime.clock import DAY, FAR_FUTURE
from relet.store.db.contention import BatchWork, StoreMethods, one_statement, retry_transient
from relet.store.db.db_connection import Tx
from relet.store.jobs.bulk import BulkMethods, BulkReading, UndoMethods, prune_bulk_actions
from relet.store.jobs.erasure import ErasureMethods, ErasureReading
from relet.store.jobs.holds import HoldMethods, HoldReading
from relet.store.jobs.listing import read_job
from relet.store.jobs.muting import MAX_DEAD_EXAMINED
from relet.store.port.problems import ReadyJob
from relet.store.relational.webhooks import subscribed_webhooks

# ── Failure causes ──


class CauseMethods(StoreMethods):
    """Store methods that record when each group of similar failures first appeared and when it came back.

    Such a group of dead letters is called a failure cause. Its history also holds an operator's note, and webhooks are
    notified of it.
    """

    @retry_transient
    def track_causes(self, since: int = 0) -> None:
        """Group dead letters by similar errors, and update the history of each group.

        Webhooks are notified once when an error first appears, and once each time it comes back. This reads at most the
        latest 10,000 unresolved dead letters, and skips any that failed before `since`.
        """
        with self._db.read() as tx:
            failures = tx.all("cause_failures", since_at=since, until_at=FAR_FUTURE, cap=MAX_DEAD_EXAMINED)
            # Skip errors that this process cannot decrypt, because they cannot be grouped by cause.
            causes = group_by_cause(failure for failure in failures if not failure[2].startswith(PREFIX))
            histories = _read_histories(tx, [cause.key for cause in causes])
            recurred = _recurred_causes(tx, causes, histories)
        for cause in causes:
            before = histories.get(cause.key)
            history = update_history(before, cause, complete=cause.key in recurred)
            if history != before:
                self.isolation.run_one(f"cause {cause.key}", partial(self._record_cause, cause, before, history))

    def _record_cause(self, cause: Cause, before: CauseHistory | None, history: CauseHistory) -> None:
        with self._db.write() as tx:
            _write_history(tx, cause, before, history)

    @retry_transient
    def note_cause(self, cause: str, note: str, by: str) -> bool:
        """Replace the operator's note on a group of similar failures. Returns False if no such group is stored."""
        with self._db.write() as tx:
            return tx.run("cause_note", cause=cause, note=storable(note), by=storable(by)) > 0


def _recurred_causes(tx: Tx, causes: Sequence[Cause], histories: Mapping[str, CauseHistory]) -> set[str]:
    """Return the keys of the errors that have come back after being fixed.

    An error has come back if it has new dead letters, and all its old dead letters are marked as resolved.

    To save reading all the old ones, the most recent is checked first. If the error was never fixed, that one is
    usually unresolved, which settles the question.
    """
    renewed = [known for cause in causes if (known := histories.get(cause.key)) and cause.first_at > known.last_at]
    quiet = [known for known in renewed if known.key not in (_open_causes(tx, known.last_at, known.last_at) or ())]
    if not quiet:
        return set()
    # Look for older dead letters that are still unresolved. They show that their error was never fixed.
    until_at = max(known.last_at for known in quiet)
    older = _open_causes(tx, min(known.first_at for known in quiet), until_at)
    if older is None:
        return set()
    return {known.key for known in quiet if older.get(known.key, FAR_FUTURE) > known.last_at}


def _open_causes(tx: Tx, since_at: int, until_at: int) -> dict[str, int] | None:
    """Group this period's unresolved dead letters by similar errors, and return the time of each group's first failure.

    Returns None if there are too many dead letters to examine.
    """
    failures = tx.all("cause_failures", since_at=since_at, until_at=until_at, cap=MAX_DEAD_EXAMINED)
    if len(failures) >= MAX_DEAD_EXAMINED:
        return None
    return {cause_key(task, error): failed_at for _, task, error, failed_at in failures}


def _write_history(tx: Tx, cause: Cause, before: CauseHistory | None, history: CauseHistory) -> None:
    times = {"first_at": history.first_at, "last_at": history.last_at, "returned_at": history.returned_at}
    if not tx.run("cause_seen", cause=cause.key, former_at=-1 if before is None else before.last_at, **times):
        return
    if before is None or before.returned_at != history.returned_at:
        _notify_webhooks(tx, cause, "cause.new" if before is None else "cause.returned")


def _notify_webhooks(tx: Tx, cause: Cause, event: str) -> None:
    """Notify webhooks that jobs are failing with a new error, or with an error that has come back.

    Nothing is sent if an operator has muted the error. Nothing is sent either for old failures that Relet notices only
    now, for example after an upgrade.
    """
    job = read_job(tx, cause.jobs[0])
    is_old = cause.first_at < int(tx.all("session_now")[0][0]) - DAY
    if job is None or is_old or job.task == webhook.TASK or any(row[0] == cause.key for row in tx.all("muted_all")):
        return
    params = {"event": event, "job_id": job.id, "epoch": job.epoch, "details": json.dumps({"cause": cause.key})}
    for name in subscribed_webhooks(tx, event, job.queue, job.task):
        tx.run("cause_alert", webhook=name, **params)


def _read_histories(tx: Tx, causes: Sequence[str]) -> dict[str, CauseHistory]:
    return {row[0]: CauseHistory(*row) for row in tx.each("cause_row", [{"cause": cause} for cause in causes])}


class CauseReading(StoreMethods):
    """Read-only queries for the history of groups of similar failures."""

    def cause_histories(self, causes: Sequence[str]) -> dict[str, CauseHistory]:
        """Return the stored history of each of these groups of similar failures, by the group's key."""
        with self._db.read() as tx:
            return _read_histories(tx, causes)


# ── All methods for operators ──

KEEP_CAUSES_US = 90 * DAY


class AdminMethods(BulkMethods, UndoMethods, HoldMethods, ErasureMethods, CauseMethods):
    """Store methods that change bulk actions, customer holds, failure causes, saved searches and releases."""

    def save_view(self, name: str, query: str, by: str) -> None:
        """Save a search query under a name (a "view"), replacing any view of that name."""
        self._write_one("view_put", key=storable(name), query=storable(query), by=storable(by))

    def delete_view(self, name: str) -> bool:
        """Delete a saved search query (a "view"). Returns False if it does not exist."""
        return self._write_one("view_delete", key=storable(name)) > 0

    def mark_release(self, name: str) -> None:
        """Record the time at which the first worker with this version of the app started. Later calls change nothing."""
        with self._db.write() as tx:
            tx.run("deployment_put", key=storable(name))

    def prune_admin(self, older_us: int, limit: int) -> bool:
        """Delete old administrative records. Return True if there may be more to delete.

        These records are:
        - bulk actions that finished more than `older_us` ago
        - pauses and throttles of customers
        - the history of groups of similar failures
        """
        pieces: dict[str, BatchWork[int]] = {
            "old customer holds": one_statement("hold_prune", older_us=PARKED_US),
            "old causes": one_statement("cause_prune", older_us=KEEP_CAUSES_US),
            "old bulk actions": partial(prune_bulk_actions, older_us, limit),
        }
        return self._write_independent("prune operating", pieces, 1)["old bulk actions"] > 0


class AdminReading(BulkReading, HoldReading, ErasureReading, CauseReading):
    """Read-only queries for bulk actions, customer pauses and throttles, failure groups, saved searches and releases."""

    def views(self) -> list[tuple[str, str, str]]:
        """Return (name, query, author) of each saved search query, sorted by name."""
        return self._read_rows("view_rows")

    def releases(self, since_at: int) -> list[tuple[str, int]]:
        """Return the versions of the app that were deployed since `since_at`, oldest first.

        Each item has the version's name and the time at which its first worker started.
        """
        return self._read_rows("deployment_rows", since_at=since_at)

    def unfinished_tasks(self, cap: int) -> set[str]:
        """Return the tasks of the unfinished jobs, among at most `cap` jobs in each state."""
        return {task for (task,) in self._read_rows("unfinished_tasks", cap=cap)}

    def queue_head(self, queue: str, limit: int) -> list[ReadyJob]:
        """Return the first ready jobs of a queue, which is where the jobs that no worker can run pile up."""
        return [ReadyJob(*row) for row in self._read_rows("queue_head", queue=queue, limit=limit)]
