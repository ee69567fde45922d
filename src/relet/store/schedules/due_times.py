"""Correct stored due times after the clock was set back or the rules of a time zone have changed."""

from __future__ import annotations

from functools import partial

from relet.errors import UsageError
from relet.rules.schedules.firing import ScheduleProgress, progress_after_zone_change
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.port.isolation import Selection
from relet.store.schedules.reading import definition_of


class DueTimeMethods(StoreMethods):
    """Store methods that correct the due times of retries and schedules."""

    def correct_retries(self, limit: int) -> int:
        """Correct the due times of job retries that were scheduled while the system clock was wrongly ahead.

        Handles up to `limit` retries, and returns their number.
        """
        if not self._read_rows("retries_ahead_any"):
            return 0
        return sum(self._write_batch("retries that are due too late", _correct_retries, limit))

    def correct_schedules(self, after: str, limit: int) -> str | None:
        """Recompute when schedules are next due, in case the rules of a time zone have changed.

        One call handles `limit` schedules in name order, starting after the name `after`. Returns the `after` for the
        next call, or None if no schedules are left.
        """
        rows = self._read_rows("schedule_upcoming", after=after, limit=limit)
        for row in rows:
            self.isolation.run_one(f"schedule {row[0]}", partial(self._correct_schedule, row))
        return rows[-1][0] if len(rows) == limit else None

    def _correct_schedule(self, row: Row) -> None:
        name, definition, revision, settled_until, next_at, now = row
        stored = ScheduleProgress(settled_until, next_at)
        try:
            progress = progress_after_zone_change(definition_of(definition), stored, now)
        # This host cannot compute the schedule's due times. The error is reported when the schedule is due.
        except UsageError:
            return
        if progress != stored:
            times = {"settled_at": progress.settled_until, "next_at": progress.next_at, "former_at": next_at}
            self._write_one("schedule_correct", schedule=name, revision=revision, **times)

    def next_admission(self) -> int | None:
        """Return the next time at which a job that is held back by a named `Limit` may start, or None.

        Such a job is waiting either for the rate limit to allow it, or for a pause to end.
        """
        return self._read_rows("next_admission")[0][0]

    def next_start(self) -> int | None:
        """Return the earliest time at which a delay, a rate limit or a pause that holds back a job ends, if any.

        This reads all scheduled jobs, so it is meant for the test harness and for summaries.
        """
        return self._read_rows("next_start")[0][0]


def _correct_retries(tx: Tx, selection: Selection) -> int:
    retries = [
        {"job_id": job_id, "epoch": epoch, "ahead_us": ahead_us}
        for job_id, epoch, ahead_us in selection.take(tx.all("retries_ahead", limit=selection.read_limit), "job")
        # Another transaction may just have changed the job, so that its due time needs no correction.
        if ahead_us is not None and ahead_us > 0
    ]
    tx.many("retry_move_back", retries)
    tx.many("attempt_move_back", retries)
    return len(retries)
