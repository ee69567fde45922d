"""List the findings that are known limits of Relet. A search counts them, but does not fail."""

import re

ACCEPTED = {
    r"rate: a limit did not count the restart of a requeued job": (
        "A job that its worker has lost or given back keeps its slot, and is not admitted a second time."
    ),
    r"deadlock: (bulk )?delete in lock_finished, maintenance in erase_jobs": (
        "An operator deletes a job while it is being pruned. Whichever is rolled back is repeated."
    ),
    r"deadlock: cancel( all)? in cancel_unique, (restore|retry) in waiting_lock": (
        "An operator retries a dead job while another cancels its waiting child with the same unique key. Whichever is "
        "rolled back is repeated."
    ),
    r"deadlock: (cancel|cancel all|keep steps) in lock_(waiting|scheduled|ready), purge in erase_control": (
        "A job that was cancelled in its last run is cancelled again while it is purged. Whichever is rolled back is repeated."
    ),
    r"deadlock: (?=.* in gate_new)([^,]+ in (gate_new|gate_lock|enqueue_single)(, |$))+": (
        "A job has two limits, and the first use of a key creates its row out of order. The admission is repeated."
    ),
    r"deadlock: cancel in gate_lock, enqueue in slot_free_marked": (
        "A job is cancelled just after a duplicate has changed the key of its limit. The cancel is repeated if "
        "it is rolled back. The enqueue has already committed, and a worker repeats its freeing of the old slot."
    ),
    r"deadlock: a turn in batch_count, enqueue in unique_take": (
        "Outside an application's transaction, one call replaces two members of a batch while the second one ends. "
        "Whichever is rolled back is repeated."
    ),
    r"safety: a job was skipped for a deleted parent that had succeeded during its enqueue": (
        "An uncommitted child cannot keep its parent. The parent must both end and be deleted before that commit."
    ),
    r"safety: a job was skipped for a parent that was deleted in the middle of its enqueue call": (
        "The call does not lock its parents. A deletion a moment earlier would have made it raise NotFound."
    ),
    r"rows: idempotency_key has rows of jobs that are gone": (
        "A duplicate gives its idempotency key to a job that ends and is deleted before the duplicate's transaction "
        "commits. The key then outlives the job, and goes on answering repeats of that call."
    ),
    r"rows: control has rows of jobs that are gone": (
        "A job ends and is deleted before the call that supersedes it commits. A worker then removes the cancel request."
    ),
    r"stall: a reclaim waits .* the open transaction of a checkpoint": (
        "A job must not change hands before its checkpoint commits. The server ends such a transaction if it stays idle."
    ),
    r"stall: the relay waits in (unique_lock|idempotency_\w+) for .*": (
        "Like any enqueue, it waits for its key. After the lock timeout, which is off here, independent rows go ahead."
    ),
}
"""Patterns for kinds of finding, each with the reason why it is acceptable."""


def is_accepted(kind: str) -> bool:
    return any(re.fullmatch(pattern, kind) for pattern in ACCEPTED)
