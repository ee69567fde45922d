"""Recognize a repeated enqueue by its idempotency key. The functions yield SQL statements and do no I/O.

A key is written in the transaction of its job, and deleted with the job. Its primary key makes a concurrent caller wait
until that transaction has ended.

The same table holds aliases. An enqueue through an outbox returns its id before the store can find that it is a duplicate.
That id then becomes an alias of the job that was kept.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from relet.job.job import NewJob
from relet.store.db.script import SqlScript, SqlStep
from relet.store.port.values import Enqueued


def take_keys(jobs: Sequence[NewJob]) -> SqlScript[dict[bytes, Enqueued]]:
    """Store the jobs' idempotency keys, and return the answer for each job whose key an earlier job has.

    That earlier job may be in the store or in `jobs`.
    """
    free = {job.idempotency_key: job.id for job in reversed(jobs) if job.idempotency_key is not None}
    owners: dict[str, bytes] = {}
    # Repeat if a key was deleted between the two statements. Sorting keeps two enqueues from deadlocking.
    while rows := [{"key": key, "job_id": free[key]} for key in sorted(free.keys() - owners.keys())]:
        yield SqlStep("idempotency_take", rows)
        owners |= {row[0]: row[1] for row in (yield SqlStep("idempotency_owner", rows, fetch=True))}
    return {
        job.id: Enqueued(owners[job.idempotency_key], False)
        for job in jobs
        if job.idempotency_key is not None and owners[job.idempotency_key] != job.id
    }


def pass_keys_on(jobs: Sequence[NewJob], answers: Mapping[bytes, Enqueued]) -> SqlScript[None]:
    """Give the idempotency key of each duplicate to the job that holds its unique key, as a repeat must return that job."""
    yield SqlStep(
        "idempotency_pass_on",
        [
            {"key": job.idempotency_key, "job_id": answers[job.id].job_id}
            for job in jobs
            if job.idempotency_key is not None and not answers[job.id].created
        ],
    )


def save_aliases(jobs: Sequence[NewJob], answers: Sequence[Enqueued]) -> SqlScript[None]:
    """Make the id of each dropped duplicate an alias of the job that was kept."""
    yield SqlStep(
        "idempotency_take",
        [
            {"key": _alias_key(job.id), "job_id": answer.job_id}
            for job, answer in zip(jobs, answers, strict=True)
            if answer.job_id != job.id
        ],
    )


def read_aliases(ids: Iterable[bytes]) -> SqlScript[dict[bytes, bytes]]:
    """Return the id of the kept job for each of these ids that is an alias."""
    aliases = {_alias_key(each): each for each in ids}
    rows = yield SqlStep("idempotency_owner", [{"key": key} for key in aliases], fetch=True)
    return {aliases[key]: job_id for key, job_id in rows}


def _alias_key(job_id: bytes) -> str:
    return f"alias:{job_id.hex()}"
