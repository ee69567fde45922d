"""Let operators ignore ("mute") a known kind of failure, so that its dead letters are resolved automatically."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from relet.errors import Refused
from relet.formats.textsafe import storable
from relet.rules.monitoring.cause import UNREADABLE, Cause, group_by_cause
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx
from relet.store.port.isolation import Selection
from relet.store.port.rows import MutedRow

MAX_DEAD_EXAMINED = 10_000
"""The maximum number of recent dead letters that one search for similar failures reads."""


class MutingMethods(StoreMethods):
    """Store methods that turn the automatic resolving of dead letters on or off for one kind of failure."""

    @retry_transient
    def mute(self, cause: str, by: str, notes: str) -> int | None:
        """Ignore a known error, by marking all dead letters with that error as resolved.

        `cause` identifies the error (see `relet.rules.monitoring.cause`). This call checks the newest 10,000 unresolved dead
        letters. Jobs that fail later are handled by `resolve_muted`.

        Returns how many dead letters were resolved. Returns None for an unknown error: no dead letter has it, and it is
        not muted yet. Raises Refused if the matching errors cannot be decrypted, because their real cause is then
        unknown.
        """
        with self._db.write() as tx:
            muted_keys = {row[0] for row in tx.all("muted_all")}
            failures = tx.all("dead_failures", task="", queue="", cap=MAX_DEAD_EXAMINED)
            group = {candidate.key: candidate for candidate in group_by_cause(failures)}.get(cause)
            if group is None and cause not in muted_keys:
                return None
            if group is not None and group.line == UNREADABLE:
                raise Refused(
                    "The errors of these dead letters cannot be decrypted here, so Relet cannot tell which kind of "
                    "failure to mute. Nothing was muted. Add their encryption key to RELET_KEYS, and try again."
                )
            task, line = (group.task, group.line) if group else ("", "")
            tx.run("muted_keep", cause=cause, task=task, line=storable(line), by=storable(by), notes=storable(notes))
            return _resolve(tx, group, by, notes) if group else 0

    @retry_transient
    def unmute(self, cause: str, *, reopen: bool = False) -> int | None:
        """Reverse `mute`: stop automatically resolving the dead letters that fail with the error `cause`.

        With `reopen`, also mark the automatically resolved dead letters as unresolved again. Returns how many were
        reopened, or None if the error was not muted.
        """
        with self._db.write() as tx:
            row = next((row for row in _read_muted(tx) if row.cause == cause), None)
            if row is None or not tx.run("muted_drop", cause=cause):
                return None
            return _reopen(tx, row) if reopen else 0

    def resolve_muted(self, since: int) -> int:
        """Mark new dead letters as resolved if an operator has chosen to ignore their error. Return how many.

        Only jobs that have failed since the time `since` are examined, and at most the newest 10,000.
        """
        with self._db.read() as tx:
            muted = _read_muted(tx)
            failures = tx.all("muted_failures", failed_after=since, cap=MAX_DEAD_EXAMINED) if muted else []
        causes = [(cause, row) for cause in group_by_cause(failures) for row in muted if _is_muted_by(cause, row)]
        return sum(self._write_batch("muted dead letters", partial(_resolve_selected, causes))) if causes else 0


class MutedReading(StoreMethods):
    """The query that lists the kinds of failure whose dead letters are resolved automatically."""

    def muted(self) -> list[MutedRow]:
        """Return the muted failure causes, most recently muted first."""
        with self._db.read() as tx:
            return _read_muted(tx)


def _read_muted(tx: Tx) -> list[MutedRow]:
    return [MutedRow(*row) for row in tx.all("muted_all")]


def _is_muted_by(cause: Cause, muted: MutedRow) -> bool:
    return cause.key == muted.cause or cause.fits(muted.task, muted.line)


def _reopen(tx: Tx, muted: MutedRow) -> int:
    """Mark the dead letters that this mute has resolved automatically as unresolved again. Return how many changed."""
    causes = group_by_cause(tx.all("muted_resolved", since_at=muted.muted_at, by=muted.muted_by, cap=MAX_DEAD_EXAMINED))
    jobs = [job_id for cause in causes if _is_muted_by(cause, muted) for job_id in cause.jobs]
    return sum(tx.counts("dead_reopen", [{"job_id": job_id, "notes": ""} for job_id in sorted(jobs)])) if jobs else 0


def _resolve_selected(causes: Sequence[tuple[Cause, MutedRow]], tx: Tx, selection: Selection) -> int:
    chosen = set(selection.take([job_id for cause, _ in causes for job_id in cause.jobs], "job"))
    resolved = 0
    for cause, muted in causes:
        if jobs := [job_id for job_id in cause.jobs if job_id in chosen]:
            resolved += _resolve(tx, replace(cause, key=muted.cause, jobs=jobs), muted.muted_by, muted.notes)
    return resolved


def _resolve(tx: Tx, cause: Cause, by: str, notes: str) -> int:
    """Resolve all dead letters in this group of similar failures, and return their number."""
    resolution = {"by": storable(by), "notes": storable(f"muted: {notes}" if notes else "muted")}
    count = sum(tx.counts("muted_resolve", [{"job_id": job_id, **resolution} for job_id in sorted(cause.jobs)]))
    tx.run("muted_count", cause=cause.key, done=count, at=cause.last_at)
    return count
