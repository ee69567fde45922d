"""Count the end of a job in its schedule or batch later, so that no worker waits for an application's transaction.

- An application that saves a schedule keeps it locked. A worker that ends one of its runs leaves a note instead.
- An application that replaces a member of a batch must not lock that batch, which the other members need when they end.
  It leaves a note too.

A note is a row of `adapter_value`, and writing it blocks no other transaction. `continue_fan_out` applies the notes.
SQLite has a single writer, and writes none. The functions here yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from relet.job.state import State
from relet.rules.schedules.firing import RECHECK_DELAY_US
from relet.store.db.db_connection import SqlScript, SqlStep

BATCH_NOTES = "deferred-end:batch:"
"""The start of the key of a batch's notes, which its id in hexadecimal follows."""
SCHEDULE_NOTES = "deferred-end:schedule:"
"""The start of the key of a schedule's notes, which its name follows."""

_SCHEDULE_STATEMENTS = {
    State.SUCCEEDED: "schedule_succeeded",
    State.DEAD: "schedule_failed",
    State.CANCELLED: "schedule_cancelled",
}


def defer_batch_update(batches: Iterable[bytes]) -> SqlScript[bool]:
    """Have a later transaction count the replaced members of these batches, and notify their children.

    Returns False if no note was written, which is the case on SQLite and for a batch that is not stored yet.
    """
    rows = [{"key": BATCH_NOTES + batch.hex(), "batch_id": batch} for batch in batches]
    return bool((yield SqlStep("deferred_batch_add", rows, fetch=True)))


def update_schedule(name: str, runs: Sequence[tuple[bytes, str]] = ()) -> SqlScript[bool]:
    """Count a schedule's deferred runs and then `runs`, each a job id and an outcome. Return whether that was done.

    If another transaction is saving or deleting the schedule, `runs` are deferred too.
    """
    params = {"schedule": name, "key": SCHEDULE_NOTES + name}
    ((is_busy, has_notes),) = yield SqlStep("schedule_lock_unless_busy", [params], fetch=True)
    if is_busy:
        yield SqlStep("deferred_run_add", [params | {"run": f"{job_id.hex()} {outcome}"} for job_id, outcome in runs])
        return False
    if has_notes:
        yield SqlStep("schedule_lock", [params], fetch=True)
        notes = sorted(field.split() for (field,) in (yield SqlStep("deferred_take", [params], fetch=True)))
        runs = [*((bytes.fromhex(job_id), outcome) for _, job_id, outcome in notes), *runs]
    for job_id, outcome in runs:
        row = {"schedule": name, "job_id": job_id, "again_us": RECHECK_DELAY_US}
        for statement in (_SCHEDULE_STATEMENTS[State(outcome)], "schedule_replace"):
            yield SqlStep(statement, [row])
    return True


def catch_up_schedules(names: Sequence[str]) -> SqlScript[None]:
    """Count the deferred runs of these schedules, which the caller has locked."""
    keys = {key for (key,) in (yield SqlStep("deferred_keys", [{}] if names else [], fetch=True))}
    for name in names:
        if SCHEDULE_NOTES + name in keys:
            yield from update_schedule(name)
