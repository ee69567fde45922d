"""Delete jobs that have ended, unless another job still needs them.

What "needs" means is defined once, by the SQL macro `needed_by` in `sql/deletion.sql`. The automatic cleanup of old
jobs and batches uses that macro directly. All other deletions must call `refuse_if_needed` or `unneeded`.

When a user deletes a job for good, `erase_traces` also erases what other tables hold about it. That is its result in
Relet's Celery backend and in a finished parent flow, and its corrected arguments in the audit log. Retention and bulk
actions leave these, because a result has its own lifetime, and a bulk action can be undone.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, cast

from relet.errors import Refused
from relet.formats.envelope import PREFIX
from relet.formats.ids import id_text
from relet.job.job import Options, options_of
from relet.job.state import State
from relet.store.db.db_connection import SqlScript, SqlStep, Tx
from relet.store.db.ledger import Effect, note
from relet.store.flows.reading import flows_among
from relet.store.flows.undo import refuse_delete
from relet.store.port.adapters import celery_chord_key, celery_run_key, counter_key, related_key

_ERASE_STATEMENTS = (
    "erase_finished",
    "erase_dead",
    "erase_attempts",
    "erase_logs",
    "erase_usage",
    "erase_control",
    "erase_edges",
    "erase_steps",
    "erase_flow",
    "erase_idempotency_keys",
    "erase_job",
)


# ── Deleting jobs ──


def refuse_if_needed(tx: Tx, job_id: bytes, *, is_dead: bool) -> None:
    """Check that a job may be deleted. Raises Refused if an unfinished job still needs it.

    A dead job can be deleted even if other jobs are waiting for its retry. Those jobs then stop waiting, and treat it
    as failed for good.
    """
    for flow in flows_among(tx, [job_id]):
        refuse_delete(tx, flow)
    for _, other in tx.all("deletion_blocker", job_id=job_id, dead=int(is_dead)):
        raise Refused(
            f"Job {id_text(job_id)} is still needed by job {id_text(other)}, which has not finished and may read its "
            "outcome. It was not deleted. Delete it after that job has succeeded, or was cancelled or deleted."
        )


def unneeded(tx: Tx, job_ids: Sequence[bytes], *, is_dead: bool) -> list[bytes]:
    """Return the jobs that can be deleted because no unfinished job needs them. See `refuse_if_needed`."""
    rows = [{"job_id": job_id, "dead": int(is_dead)} for job_id in job_ids]
    needed = {job_id for job_id, _ in tx.each("deletion_blocker", rows)}
    for flow in flows_among(tx, job_ids):
        try:
            refuse_delete(tx, flow)
        except Refused:
            needed.add(flow.job_id)
    return [job_id for job_id in job_ids if job_id not in needed]


def abandon_batches(tx: Tx, dead: Iterable[bytes]) -> list[bytes]:
    """Record that the batches of these failed jobs can never succeed, because the jobs are being deleted.

    As long as a failed job exists, a retry could still make its batch succeed. Returns the ids of the affected batches
    that have no unfinished jobs.
    """
    batch_ids = {batch for (batch,) in tx.each("batch_of_job", [{"job_id": job_id} for job_id in dead])}
    batches = tx.each("batch_abandon", [{"batch_id": batch} for batch in sorted(batch_ids)])
    return [batch for batch, open_jobs in batches if open_jobs <= 0]


def erase(tx: Tx, job_ids: Sequence[bytes], *, for_good: bool = False) -> None:
    """Delete all rows of these jobs. The caller must check that they have ended and that no other job needs them.

    `for_good` also erases what other tables hold about them. See `erase_traces`.
    """
    if for_good and job_ids:
        erase_traces(tx, job_ids)
    rows = [{"job_id": job_id} for job_id in job_ids]
    tx.many("undo_abandoned", [{"job_id": job_id} for (job_id,) in tx.each("undo_job_exists", rows)])
    for name in _ERASE_STATEMENTS:
        tx.many(name, rows)


# ── Erasing their traces ──


ERASED = "[erased]"
_ARGUMENT_FIELDS = ("patch", "words", "args")
"""The fields of an audited request that hold new values for arguments."""
_NO_LIMIT = 2**31 - 1


def link_correction(job_id: bytes, audit_id: bytes, keep_us: int) -> SqlScript[None]:
    """Record that an audit entry holds corrected arguments of this job. One entry can correct many jobs."""
    row = {"key": _corrections_key(job_id), "field": audit_id.hex(), "value": "", "keep_us": keep_us}
    yield SqlStep("adapter_value_put", [row])


def erase_traces(tx: Tx, job_ids: Sequence[bytes]) -> None:
    """Erase the results and corrected arguments of these jobs. Call it just before their own rows are deleted."""
    jobs = {job_id: options_of(text) for job_id, text in tx.each("job_options", _by_id(job_ids))}
    _erase_copies_in_flows(tx, jobs)
    _erase_celery_results(tx, jobs)
    _erase_corrections(tx, job_ids)
    # Its row has the unique key of the job that it has handled.
    tx.many("handler_erase", _by_id([job_id for job_id, options in jobs.items() if options.handles]))


def _erase_copies_in_flows(tx: Tx, jobs: Mapping[bytes, Options]) -> None:
    flow_ids = {bytes.fromhex(options.flow) for options in jobs.values() if options.flow} - jobs.keys()
    for flow_id in sorted(flow_ids):
        note(Effect.COPY_LEFT, jobs.keys() & unfinished_copies(tx, [flow_id]))
        # The flow's undo job has its own record of each child that it has waited for.
        for owner_id in (job_id for row in tx.all("flow_is_over", job_id=flow_id) for job_id in row if job_id):
            copies = [
                {"job_id": owner_id, "round": round_, "name": name, "key": key}
                for child_id, round_, name, key in tx.all("step_copies", job_id=owner_id)
                if child_id in jobs
            ]
            tx.many("step_blank", copies)


def unfinished_copies(tx: Tx, flow_ids: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return the flow for each child job whose outcome one of these flows, or its undo, may still read."""
    unfinished = [flow_id for flow_id in flow_ids if not tx.all("flow_is_over", job_id=flow_id)]
    return {child_id: flow_id for flow_id in unfinished for child_id, *_ in tx.all("step_copies", job_id=flow_id)}


def _erase_celery_results(tx: Tx, jobs: Mapping[bytes, Options]) -> None:
    deleted = set(jobs)
    groups = {group for options in jobs.values() for group in options.related_ids}
    found = _existing_keys(tx, [celery_chord_key(group, "ended") for group in groups])
    chords = {group for group in groups if celery_chord_key(group, "ended") in found}
    unfinished = {group for group in chords if _can_finish(tx, group, deleted)}
    ended_members = [celery_chord_key(group, "ended") for group in chords - unfinished]
    keys = [*ended_members, *map(counter_key, ended_members)]
    taken_over = _ids_with_successor(tx, {each.external_id for each in jobs.values() if each.external_id}, deleted)
    for job_id, options in jobs.items():
        keys.append(celery_run_key(job_id))
        if unfinished.isdisjoint(options.related_ids) and options.external_id not in taken_over:
            keys.append(f"celery-task-meta-{options.external_id or id_text(job_id)}")  # Celery's own key.
    _delete_values(tx, keys)


def _can_finish(tx: Tx, group: str, deleted: set[bytes]) -> bool:
    """Return whether a chord may still need its members' results. A failed chord does until no member can be retried."""
    if not _existing_keys(tx, [celery_chord_key(group, "failed")]):
        return True
    members = {bytes.fromhex(field) for (field,) in tx.all("adapter_fields", key=related_key(group), limit=_NO_LIMIT)}
    states = tx.each("job_state", _by_id([*members - deleted]))
    return any(state not in (State.SUCCEEDED, State.CANCELLED) for state, _ in states)


def _ids_with_successor(tx: Tx, external_ids: set[str], deleted: set[bytes]) -> set[str | None]:
    """Return the Celery ids whose newest job stays. The result then belongs to that job."""
    if not external_ids:
        return set()
    newest = tx.each("jobs_by_external_id", [{"external": each, "limit": 1} for each in external_ids])
    staying = [job_id for (job_id,) in newest if job_id not in deleted]
    return {options_of(text).external_id for _, text in tx.each("job_options", _by_id(staying))}


def _erase_corrections(tx: Tx, job_ids: Sequence[bytes]) -> None:
    keys = [_corrections_key(job_id) for job_id in job_ids]
    links = tx.each("adapter_fields", [{"key": key, "limit": _NO_LIMIT} for key in keys])
    # A stored entry may have no link.
    about = tx.each("audit_corrections_of", [{"subject": id_text(job_id)} for job_id in job_ids])
    audit_ids = sorted({bytes.fromhex(field) for (field,) in links} | {audit_id for (audit_id,) in about})
    if not audit_ids:
        return
    entries = tx.each("audit_request", [{"id": audit_id} for audit_id in audit_ids])
    erased = [
        {"id": audit_id, "asked": _without_arguments(asked), "outcome": without_error(outcome)}
        for audit_id, asked, outcome in entries
        if _without_arguments(asked) != asked
    ]
    tx.many("audit_erase", erased)
    _delete_values(tx, keys)


def _without_arguments(asked: str) -> str:
    """Replace the values of arguments in an audited request. A request that is cut off or encrypted is dropped whole."""
    try:
        request: dict[str, Any] = json.loads(asked)
    except ValueError:
        return "{}"
    if asked.startswith(PREFIX):
        return "{}"
    names = {field: cast("dict[str, Any]", request[field]) for field in _ARGUMENT_FIELDS if request.get(field)}
    if not names:
        return asked
    erased = {field: dict.fromkeys(values, ERASED) for field, values in names.items()}
    return json.dumps(request | erased, ensure_ascii=False, separators=(",", ":"))


def without_error(outcome: str | None) -> str | None:
    """Drop the error of a request that was refused or has failed, because it may quote an argument."""
    if outcome is None or outcome == "done":
        return outcome
    return f"{'refused' if outcome.startswith('refused') else 'failed'}: {ERASED}"


def _delete_values(tx: Tx, keys: Sequence[str]) -> None:
    tx.many("adapter_value_erase", [{"key": key} for key in sorted(keys)])


def _existing_keys(tx: Tx, keys: Sequence[str]) -> set[str]:
    return {key for (key,) in tx.each("adapter_key_exists", [{"key": key} for key in keys])} if keys else set()


def _by_id(job_ids: Sequence[bytes]) -> list[dict[str, bytes]]:
    return [{"job_id": job_id} for job_id in job_ids]


def _corrections_key(job_id: bytes) -> str:
    return f"corrections-{job_id.hex()}"
