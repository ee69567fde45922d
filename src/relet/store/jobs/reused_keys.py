"""Tell a repeated enqueue from a different call that reuses its idempotency key, and would otherwise be dropped."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from uuid import UUID

from relet.codec import stored_arguments
from relet.errors import UniqueConflict
from relet.formats.envelope import key_of
from relet.job.job import NewJob, Options, options_of
from relet.store.db.db_connection import SqlScript, SqlStep


def refuse_reused_keys(jobs: Sequence[NewJob], first_ids: Mapping[bytes, bytes]) -> SqlScript[None]:
    """Raise UniqueConflict if a job has other arguments than the first job with its idempotency key.

    `first_ids` maps each repeat to that first job, which may be in the store or in `jobs`.
    """
    repeats = [job for job in jobs if job.is_key_from_caller and job.id in first_ids]
    if not repeats:
        return
    calls = {job.id: (job.args, job.options) for job in jobs}
    if stored_ids := {first_ids[job.id] for job in repeats} - calls.keys():
        rows = yield SqlStep("idempotency_first_call", [{"job_id": id_} for id_ in sorted(stored_ids)], fetch=True)
        calls |= {job_id: (args, options_of(options)) for job_id, args, options in rows}
    for job in repeats:
        first_id = first_ids[job.id]
        if first_id in calls and _is_other_call(job, *calls[first_id]):
            first = UUID(bytes=first_id)
            raise UniqueConflict(
                f"This idempotency_key has already enqueued job {first} of task {job.task}, with other arguments. Nothing "
                "was enqueued. Give different work a key of its own. If this call is a repeat, pass the same arguments.",
                key=job.idempotency_key or "",
                holder=first,
            )


def _is_other_call(job: NewJob, first_args: str, first_options: Options) -> bool:
    if job.options.unique is not None and job.options.unique == first_options.unique:
        return False  # The calls with one unique key share a job, which has the arguments of only one of them.
    decrypt = job.decrypt or str
    args = decrypt(job.args)
    first_args = decrypt(first_args)
    if args == first_args or key_of(first_args):  # This process may lack the encryption key.
        return False
    return stored_arguments(args) != stored_arguments(first_args)
