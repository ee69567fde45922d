"""Keep the values of adapters, and hand out the notices of ended jobs.

The writes are scripts, so that they can also run in the application's own transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from operator import itemgetter
from typing import TypeVar

from relet.job.job import Claim, ClaimKey, NewJob
from relet.job.state import State
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import SqlScript, SqlStep, run_script
from relet.store.jobs.control import find_and_cancel
from relet.store.port.adapters import counter_key, related_key

T = TypeVar("T")

MIN_COUNTED_AT_ONCE = 50
MAX_COUNTED_AT_ONCE = 20_000
"""The bounds for the number of fields that one transaction adds to their key's counter."""


def put_value(key: str, field: str, value: str, keep_us: int) -> SqlScript[None]:
    """Set one field of a key. It expires after `keep_us`."""
    yield SqlStep("adapter_value_put", [{"key": key, "field": field, "value": value, "keep_us": keep_us}])


def count_fields(keys: Sequence[str], keep_us: int) -> SqlScript[list[int]]:
    """Return the number of fields of each key, at a cost that does not grow with it. Expired fields may be included.

    This works only for the keys of Celery's chords, which have an index for it. Fields are added to a counter here, and
    not when they are written. The counter expires after `keep_us`.
    """
    counters = [{"key": key, "counter": counter_key(key)} for key in keys]
    rows = yield SqlStep("adapter_value_count", counters, fetch=True)
    for key, (_, uncounted) in zip(keys, rows, strict=True):
        if uncounted >= MIN_COUNTED_AT_ONCE:
            yield from _add_to_counter(key, keep_us)
    return [counted + uncounted for counted, uncounted in rows]


def _add_to_counter(key: str, keep_us: int) -> SqlScript[None]:
    marked = yield SqlStep("adapter_value_mark_counted", [{"key": key, "limit": MAX_COUNTED_AT_ONCE}], fetch=True)
    if marked:
        yield SqlStep("adapter_counter_add", [{"counter": counter_key(key), "units": len(marked), "keep_us": keep_us}])


def delete_values(keys: Sequence[str]) -> SqlScript[None]:
    """Delete these keys with all their fields."""
    yield SqlStep("adapter_value_delete", [{"key": key} for key in keys])


def take_lock(key: str, owner: str, keep_us: int) -> SqlScript[bool]:
    """Take or renew a lock for `keep_us`. Return False if another owner holds it."""
    return bool((yield SqlStep("adapter_lock", [{"key": key, "owner": owner, "keep_us": keep_us}], fetch=True)))


def schedule_end_notice(job_id: bytes, delay_us: int) -> SqlScript[None]:
    """Make a worker's adapter look at this job after `delay_us`, however the job ends."""
    yield SqlStep("end_notice_schedule", [{"job_id": job_id, "delay_us": delay_us}])


def erase_result(job_id: bytes) -> SqlScript[None]:
    """Remove the result from a finished job."""
    yield SqlStep("adapter_result_erase", [{"job_id": job_id}])


def set_progress(claim: Claim, percent: float, message: str) -> SqlScript[None]:
    """Store the progress of a running job, from a process that does not know its worker's session."""
    row = {"job_id": claim.job_id, "epoch": claim.epoch, "percent": percent, "message": message}
    yield SqlStep("adapter_progress_set", [row])


def relate_jobs(jobs: Sequence[NewJob], keep_us: int) -> SqlScript[None]:
    """Let `jobs_related_to` find each job by each of its `related_ids`, until `keep_us` has passed."""
    rows = [
        {"key": related_key(external_id), "field": job.id.hex(), "value": "", "keep_us": keep_us}
        for job in jobs
        for external_id in job.options.related_ids
    ]
    yield SqlStep("adapter_value_put", rows)


class AdapterMethods(StoreMethods):
    """The store methods for an adapter's values, and for the jobs whose end it must report to its library."""

    @retry_transient
    def write_values(self, script: Callable[[], SqlScript[T]]) -> T:
        """Run a script of `relet.store.jobs.adapters` in a transaction, and return its result."""
        with self._db.write() as tx:
            return run_script(tx, script())

    @retry_transient
    def put_value(self, key: str, field: str, value: str, keep_us: int) -> None:
        """Set one field of a key, in one round trip. It expires after `keep_us`."""
        with self._db.single_write() as tx:
            run_script(tx, put_value(key, field, value, keep_us))

    @retry_transient
    def add_value(self, key: str, value: str, keep_us: int) -> bool:
        """Store a value in one round trip, unless its key has one, even an expired one. Return whether it was stored."""
        with self._db.single_write() as tx:
            return tx.run("adapter_value_add", key=key, value=value, keep_us=keep_us) > 0

    @retry_transient
    def mark_claims(self, claims: Mapping[str, ClaimKey], keep_us: int) -> set[str]:
        """Give an empty value to each key whose claim still holds its job, in one round trip. Return those keys."""
        rows = [
            {"key": key, "job_id": job_id, "epoch": epoch, "keep_us": keep_us}
            for key, (job_id, epoch) in sorted(claims.items(), key=itemgetter(1))
        ]
        with self._db.single_write() as tx:
            return {key for (key,) in tx.each("adapter_claim_mark", rows)}

    @retry_transient
    def read_values(self, keys: Sequence[str]) -> list[tuple[str, str]]:
        """Return the key and the value of each unexpired field of these keys."""
        with self._db.single_read() as tx:
            return tx.each("adapter_values", [{"key": key} for key in keys])

    @retry_transient
    def take_end_notice(self, tasks: Container[str], hold_us: int) -> bytes | None:
        """Return a cancelled or dead job of these tasks whose end has not been reported, or None.

        The job is returned again after `hold_us`, unless `delete_end_notice` is called.
        """
        with self._db.single_read() as tx:
            due = [task for (task,) in tx.all("end_notice_tasks") if task in tasks]
        for task in due:
            with self._db.write() as tx:
                taken = tx.all("end_notice_take", task=task, hold_us=hold_us)
            if taken:
                return taken[0][0]
        return None

    def delete_end_notice(self, job_id: bytes) -> None:
        """Record that the end of this job has been reported."""
        self._write_one("end_notice_delete", job_id=job_id)

    @retry_transient
    def cancel_unless_running(self, job_id: bytes, reason: str, by: str) -> bool:
        """Cancel a job that waits for its next run, and return whether it did."""
        with self._db.write() as tx:
            tx.run("cancel_request", job_id=job_id, reason=reason, by=by, grace_us=0)
            state = find_and_cancel(tx, [job_id])[job_id]
            if state is State.RUNNING:
                tx.run("erase_control", job_id=job_id)
            return state in (State.WAITING, State.SCHEDULED, State.READY)

    def prune_adapter_rows(self, limit: int) -> bool:
        """Delete a batch of expired values. Return whether more may remain."""
        return self._write_one("adapter_value_prune", limit=limit) == limit
