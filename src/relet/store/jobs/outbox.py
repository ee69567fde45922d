"""Write the jobs and events that workers relay from the outbox in the application's database."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby

import msgspec
from msgspec.structs import replace

from relet.formats.envelope import key_of
from relet.job.job import NewJob
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Tx, now_in
from relet.store.db.script import run_script
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.idempotency_keys import save_aliases
from relet.store.jobs.inbox import closed_among, write_dead_letters
from relet.store.port.inbox import InboxRejection
from relet.store.port.outbox import MAX_WAIT_US, OutboxEntry, OutboxStall
from relet.store.port.values import Enqueued

REPORTS = "outbox-stalls"
"""The key of the workers' reports among the store's expiring values."""


class OutboxMethods(StoreMethods):
    """The store methods with which workers relay the outbox, and clean up receipts."""

    @abstractmethod
    def _resolve_after_commit(self, jobs: Sequence[NewJob], answers: Sequence[Enqueued] = ()) -> None:
        """Check the dependencies and limits of jobs that were just committed."""

    @retry_transient
    def enqueue_relayed(self, entries: Mapping[str, OutboxEntry]) -> bool:
        """Write these entries in order, in one transaction, except those whose token (the key) was relayed before.

        Returns False, with nothing written, if another worker is relaying. Raises the errors of `enqueue`.
        """
        answers: list[Enqueued] = []
        with self._db.write() as tx:
            ((is_locked,),) = tx.all("inbox_lock")
            if not is_locked:
                return False
            now = now_in(tx)
            new = [_dated(entries[token], now) for token in _record_tokens(tx, entries)]
            for event, group in groupby(new, lambda entry: entry.event):
                if event is None:
                    calls = list(group)
                    jobs = [job for call in calls for job in call.jobs]
                    written = enqueue_in(tx, jobs, [batch for call in calls for batch in call.batches])
                    run_script(tx, save_aliases(jobs, written))
                    answers += written
                else:
                    tx.many("outbox_event", [event._asdict() | {"said_at": next(group).made_at}])
        self._resolve_after_commit([job for entry in new for job in entry.jobs], answers)
        return True

    @retry_transient
    def reject_relayed(self, token: str, entry: OutboxEntry, error: str) -> bool:
        """Store an entry's jobs as dead letters. Returns False if the token was relayed before."""
        jobs = [replace(job, options=replace(job.options, batch=None)) for job in entry.jobs]
        with self._db.write() as tx:
            if not _record_tokens(tx, [token]):
                return False
            write_dead_letters(tx, [InboxRejection(job, error, "") for job in jobs])
        return True

    @retry_transient
    def closed_queues(self, names: Collection[str]) -> set[str]:
        """Return those of these queues that refuse new jobs."""
        with self._db.read() as tx:
            return closed_among(tx, names)

    @retry_transient
    def rounds_of_open_jobs(self, job_ids: Sequence[bytes]) -> dict[bytes, int]:
        """Return those of these jobs that exist and have not succeeded, each with its flow's round or else 0."""
        with self._db.read() as tx:
            return dict(tx.each("receipt_job", [{"job_id": job_id} for job_id in job_ids]))

    def report_outbox(self, reporter: str, stall: OutboxStall, keep_us: int) -> None:
        """Replace this worker's report of stuck rows. It expires after `keep_us`."""
        value = msgspec.json.encode(stall).decode()
        self._write_one("adapter_value_put", key=REPORTS, field=reporter, value=value, keep_us=keep_us)

    @retry_transient
    def outbox_stalls(self) -> list[OutboxStall]:
        """Return the workers' unexpired reports."""
        with self._db.read() as tx:
            return [
                OutboxStall(0, now_in(tx) - MAX_WAIT_US)
                if key_of(value)
                else msgspec.json.decode(value, type=OutboxStall)
                for (value,) in tx.all("outbox_reports", key=REPORTS)
            ]


def _dated(entry: OutboxEntry, now: int) -> OutboxEntry:
    """Give an entry's jobs the time of its call, which is `now` at the latest, even if the caller's clock is ahead."""
    made_at = min(entry.made_at or now, now)
    return replace(entry, jobs=[_dated_job(job, made_at) for job in entry.jobs], made_at=made_at)


def _dated_job(job: NewJob, made_at: int) -> NewJob:
    # A rerun cannot inherit the cursors of a flow that has ended before the relay, and would repeat that flow's events.
    events_since_at = None if job.rerun else made_at
    outbox_at = None if job.options.unique is None else made_at
    return replace(job, options=replace(job.options, events_since_at=events_since_at, outbox_at=outbox_at))


def _record_tokens(tx: Tx, tokens: Iterable[str]) -> list[str]:
    """Record that these rows of the outbox are relayed, and return the tokens that were not recorded before."""
    rows = [{"key": token, "job_id": bytes.fromhex(token)} for token in tokens]
    return [token for (token,) in tx.each("outbox_token", rows)]
