"""Enqueue jobs that have a unique key, and handle duplicates.

The existing job with the same key is called the "holder". The new job cannot always be dropped in its favour, because
the holder may have expired, may be being cancelled, or may already be running. The holder is therefore inspected first.
It is changed only while it is locked.

Sometimes the new job must run after the holder, and is then called a "next run". It gets a dependency on the previous
job. Its key is stored with a suffix: a separator that no key contains, and a sequence number.

The functions here yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from relet.errors import Contended, UniqueConflict, UsageError
from relet.job.dependencies import satisfied
from relet.job.job import After, Flag, NewJob, ParentEnd, encode_options
from relet.job.run_stats import RunResult
from relet.job.state import State
from relet.job.unique_conflict import (
    MAX_POSITION,
    POSITIONS_PER_CALL,
    PREVIOUS_RUN_POSITION,
    ConflictAction,
    KeyHolder,
    abandonment_reason,
    choose_action,
    first_position_of_call,
    merge_call,
    merged_flags,
    next_due,
    parents_to_relax,
)
from relet.store.db.arguments import set_arguments
from relet.store.db.db_connection import Row
from relet.store.db.options import options_of
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.consequences import Moved, consequences, record_uncounted
from relet.store.dependencies.next_runs import edge_params, key_range, next_key
from relet.store.dependencies.waits import line_waits_for, waits_for, would_wait_for_itself
from relet.store.jobs.insert_params import edge_params_of, waiting_params
from relet.store.jobs.reorder import CANCEL_STATEMENTS, postpone_until
from relet.store.port.values import Enqueued

MAX_KEY_ATTEMPTS = 5
"""The maximum number of attempts to acquire a unique key.

An attempt fails if the job with that key finishes or changes.
"""

_REPLACED = "replaced by a newer job with the same unique key"
_NOT_ENDED = (
    "which has not ended. Nothing was enqueued. Wait for it, or use on_conflict='existing', 'replace' or 'debounce'."
)
_ALREADY_RUNNING = (
    "which is already running and cannot wait for the new job's parents. Nothing was enqueued. "
    "Use rerun=True to run it once more, or enqueue again when it has ended."
)
_TOO_MANY_PARENTS = (
    "which cannot take more parents. Nothing was enqueued. Put the parents into a batch, or name many in one call."
)


class NeedsResolving(Enqueued):
    """An enqueue result that tells the caller to run `Store.resolve_dependencies` after the commit.

    The job cannot start until that method has checked its parents or limits.
    """


def needs_resolving(answer: Enqueued) -> bool:
    """Return whether `Store.resolve_dependencies` must run after the enqueue that gave this result."""
    return type(answer) is NeedsResolving


def unique_key_params(job: NewJob) -> dict[str, Any]:
    """Return the SQL parameters that find the job with this job's unique key, and the duplicates queued behind it."""
    return {"new_id": job.id} | key_range(job.task, job.options.unique or "")


def enqueue_unique(job: NewJob) -> SqlScript[Enqueued]:
    """Insert a job that has a unique key, or reuse the existing job with that key.

    Raises UniqueConflict and Contended.
    """
    params = [waiting_params(job) | unique_key_params(job)]
    for _ in range(MAX_KEY_ATTEMPTS):
        if (yield from _try_insert_with_key(job, params)):
            return Enqueued(job.id, True)
        holder = yield from _read_holder(params)
        if holder is None:  # The job that had the unique key has finished in the meantime, so try again.
            continue
        if holder.is_repeat:
            return Enqueued(job.id, True)
        answer = yield from _handle_conflict(job, params, holder)
        if answer is not None:
            return answer
    raise Contended(
        f"Could not check for a duplicate job: other jobs with the unique key {job.options.unique!r} of task "
        f"{job.task} kept changing during {MAX_KEY_ATTEMPTS} attempts. Nothing was enqueued. Try again."
    )


def _try_insert_with_key(job: NewJob, params: Sequence[dict[str, Any]], ahead: Sequence[bytes] = ()) -> SqlScript[bool]:
    """Try to take the unique key and insert the job, which waits for the earlier jobs in `ahead`.

    Returns False if the key is taken.
    """
    named = {after.parent_id for after in job.after}
    edges = edge_params_of(job) + [edge_params(job.id, run, PREVIOUS_RUN_POSITION) for run in ahead if run not in named]
    params = [row | {"edges": len(edges)} for row in params]
    yield SqlStep("unique_take", params)
    yield SqlStep("enqueue_job_if_key", params)
    waits = job.waits or job.flags & Flag.FAIR or ahead
    for name in ("enqueue_waiting",) if waits else ("enqueue_scheduled", "enqueue_ready"):
        yield SqlStep(name, params)
    yield SqlStep("unique_untake", params)
    if not (yield SqlStep("unique_known", params, fetch=True)):
        return False
    yield SqlStep("enqueue_edge", edges)
    return True


def _read_holder(params: Sequence[dict[str, Any]]) -> SqlScript[KeyHolder | None]:
    """Return the job that holds the unique key, or None if there is none or it is just finishing."""
    rows = yield SqlStep("unique_holder_state", params, fetch=True)
    return holder_of(rows[0]) if rows else None


def holder_of(row: Row) -> KeyHolder | None:
    """Describe the existing job that has a unique key, from a row of the statement `unique_holder_state`.

    Returns None if that job is just finishing.
    """
    _, job_id, key, state, *facts, options, args, cancelled, is_repeat, may_be_skipped = row
    if state is None:
        return None
    booleans = bool(cancelled), bool(is_repeat), bool(may_be_skipped)
    return KeyHolder._make((job_id, key, State(state), *facts, options_of(options), args, *booleans))


def _handle_conflict(job: NewJob, params: Sequence[dict[str, Any]], holder: KeyHolder) -> SqlScript[Enqueued | None]:
    """Handle an enqueue whose unique key an existing job (`holder`) has.

    Returns None if that job has changed and the caller must try again.
    """
    action = choose_action(job, holder)
    if action is ConflictAction.REFUSE:
        if job.options.flow is not None and (yield from waits_for([holder.job_id], bytes.fromhex(job.options.flow))):
            raise flow_deadlock_error([job])
        raise unique_conflict_error(job, holder.job_id)
    if action is ConflictAction.FOLLOW or (yield from _would_close_cycle(job, holder, action)):
        return (yield from _insert_next_run(job, params[0], holder))
    if action is ConflictAction.KEEP:
        if job.after and (yield from _new_parents(job, holder)):
            raise unique_conflict_error(job, holder.job_id, _ALREADY_RUNNING)
        return Enqueued(holder.job_id, False)
    if not (yield SqlStep(f"lock_{holder.state}", [{"job_id": holder.job_id}], fetch=True)):
        return None
    locked = yield from _read_holder(params)
    if (
        locked is None
        or (locked.job_id, locked.state) != (holder.job_id, holder.state)
        or choose_action(job, locked) is not action
    ):
        return None
    return (
        (yield from _replace_holder(job, locked))
        if action is ConflictAction.REPLACE
        else (yield from _merge_into_holder(job, locked))
    )


def _would_close_cycle(job: NewJob, holder: KeyHolder, action: ConflictAction) -> SqlScript[bool]:
    """Return whether handling a duplicate job with `action` would create a dependency cycle.

    `holder` is the existing job with the same unique key. The action either merges the new job into it or replaces it.
    If that would create a cycle, the caller must queue the new job behind the existing one instead. That is always
    safe, because nothing waits for a new job.
    """
    parents = [after.parent_id for after in job.after]
    if parents and (yield from would_wait_for_itself(holder.job_id, holder.options, parents)):
        return True
    if action is not ConflictAction.REPLACE or job.options.order is None:
        return False
    # The new job would run after all other jobs with its order key. It would also inherit the old job's children and
    # batch, so there is a cycle if one of those earlier jobs waits for them.
    taken_over = [child for (child,) in (yield SqlStep("edge_open_children", [{"job_id": holder.job_id}], fetch=True))]
    if holder.options.batch is not None:
        taken_over.append(bytes.fromhex(holder.options.batch))
    return (yield from line_waits_for(job.options.order, taken_over))


def _insert_next_run(job: NewJob, params: dict[str, Any], holder: KeyHolder) -> SqlScript[Enqueued | None]:
    """Insert the job so that it starts after the existing job with the same unique key (`holder`) has finished."""
    row = params | {"key": next_key(holder.key)}
    return NeedsResolving(job.id, True) if (yield from _try_insert_with_key(job, [row], [holder.job_id])) else None


def _replace_holder(job: NewJob, holder: KeyHolder) -> SqlScript[Enqueued]:
    """Cancel the existing job with the same unique key (`holder`, which is locked), and insert the new job instead.

    The new job takes over the old job's key, its dependent jobs and its batch. If the old job was waiting for an
    earlier job with the key, the new job waits too.
    """
    holder_params = {"job_id": holder.job_id}
    flags = holder.flags
    earlier_runs = yield SqlStep("edge_earlier_runs", [holder_params | unique_key_params(job)], fetch=True)
    ahead = [run for (run,) in earlier_runs]
    reason = abandonment_reason(job, holder) or _REPLACED
    for name in ("cancel_finished" if holder.cancelled else "purge_finished", *CANCEL_STATEMENTS[holder.state]):
        yield SqlStep(name, [holder_params | {"reason": reason}])
    if holder.options.batch is not None and job.options.batch is None:
        job = replace(job, options=replace(job.options, batch=holder.options.batch))
        yield SqlStep("member_move", [holder_params | {"id": job.id, "batch_id": bytes.fromhex(holder.options.batch)}])
        flags &= ~Flag.BATCH
    if (yield SqlStep("edge_move", [holder_params | {"parent_id": job.id}], fetch=True)):
        job = replace(job, is_parent=True)
    yield from consequences([Moved(holder.job_id, flags, State.CANCELLED)], later=True)
    yield from record_uncounted([(holder.job_id, RunResult.CANCELLED)])
    row = waiting_params(job) | unique_key_params(job) | {"key": holder.key}
    if not (yield from _try_insert_with_key(job, [row], ahead)):
        raise Contended(
            f"Unique key {job.options.unique!r} was just taken by another job. Nothing was enqueued. Try again."
        )
    return NeedsResolving(job.id, True) if ahead else Enqueued(job.id, True)


def _merge_into_holder(job: NewJob, holder: KeyHolder) -> SqlScript[Enqueued]:
    """Merge the new job's arguments, options and parents into the existing job with its unique key, which is locked and
    not running.
    """
    args, options = merge_call(job, holder)
    holder_params = {"job_id": holder.job_id}
    if args != holder.args:
        yield from set_arguments({holder.job_id: args})
    if options != holder.options:
        yield SqlStep("retry_options", [holder_params | {"options": encode_options(options)}])
    flags = merged_flags(job, holder)
    run_at = next_due(job, holder)
    positions, flags = yield from _add_parents(job, holder, flags)
    edges = len(positions)
    loosened = holder.may_be_skipped and not edges and (yield from _relax_parents(job, holder))
    decrypt = job.decrypt or str
    # The attempt count is reset if the arguments differ, because the job then does different work.
    attempt = 0 if decrypt(args) != decrypt(holder.args) else holder.attempt
    admission_changed = (options.gates, options.fair) != (holder.options.gates, holder.options.fair)
    if edges or loosened or admission_changed or (flags, attempt) != (holder.flags, holder.attempt):
        changes = {"run_at": run_at, "flags": int(flags), "attempt": attempt, "edges": edges}
        resolve_from = positions.start if positions else PREVIOUS_RUN_POSITION
        yield from _move_to_waiting(holder, holder_params | changes | {"place": resolve_from})
        return NeedsResolving(holder.job_id, False)
    if run_at is not None and run_at != holder.run_at and run_at > holder.now:
        yield from postpone_until(holder.job_id, holder.flags, holder.state, run_at, later=True)
    elif holder.state is State.READY:
        yield SqlStep("merge_ready", [holder_params], fetch=True)
    return Enqueued(holder.job_id, False)


def _move_to_waiting(holder: KeyHolder, row: dict[str, Any]) -> SqlScript[None]:
    """Move the existing job with the same unique key back to the state `waiting`, after a duplicate was merged into it.

    Its parents, its limits and its place in a fair-share queue are then checked again.
    """
    if holder.state in (State.READY, State.SCHEDULED):
        yield SqlStep(f"recall_{holder.state}", [row])
        yield SqlStep(f"cancel_{holder.state}", [row])
    yield SqlStep("merge_waiting", [row])
    yield from consequences([Moved(holder.job_id, holder.flags, State.SCHEDULED)], later=True)


def _add_parents(job: NewJob, holder: KeyHolder, flags: int) -> SqlScript[tuple[range, int]]:
    """Make the existing job with the same unique key (`holder`) also wait for the parents of the new, duplicate job.

    Returns the indexes of the added parents in the existing job's list of parents, and that job's new flags.

    If the existing job had no parents at first, it runs even if the new parents fail. A later enqueue must not keep it
    from running.
    """
    new = (yield from _new_parents(job, holder)) if job.after else []
    if not new:
        return range(0), flags
    first, last = (yield SqlStep("edge_places", [{"job_id": holder.job_id}], fetch=True))[0]
    first_position = first_position_of_call(last or 0)
    positions = range(first_position, first_position + len(new))
    if positions[-1] > MAX_POSITION:
        raise unique_conflict_error(job, holder.job_id, _TOO_MANY_PARENTS)
    had_no_parents = first is None or first >= POSITIONS_PER_CALL
    rows = [
        edge_params(
            holder.job_id,
            after.parent_id,
            n,
            ParentEnd.END if had_no_parents else after.when,
            hold=after.hold and not had_no_parents,
        )
        for n, after in enumerate(new, first_position)
    ]
    yield SqlStep("enqueue_edge", rows)
    return positions, flags if had_no_parents else flags | Flag.MERGED


def _relax_parents(job: NewJob, holder: KeyHolder) -> SqlScript[bool]:
    """Let the existing job with the same unique key (`holder`) run even if one of its own parents fails.

    The new, duplicate job has been merged into it, so it now does the work of both. A parent that the new job does not
    have must therefore not cancel or block it by failing. Returns whether any dependency was changed.
    """
    holder_params = {"job_id": holder.job_id}
    named = [holder_params | {"parent_id": after.parent_id} for after in job.after]
    needs = {row[0]: row[1] for row in (yield SqlStep("edge_need", named, fetch=True))}
    others = {after.parent_id: after.when for after in job.after if after.parent_id not in needs}
    ended = yield SqlStep("parent_outcome", [{"parent_id": parent} for parent in others], fetch=True)
    met = {parent for parent, outcome in ended if satisfied(others[parent], outcome)}
    params = {after.parent_id: after.when for after in job.after if after.parent_id not in met}
    # Nothing to change if several enqueue calls with parents were merged into this job. Each call's parents are tracked
    # separately, and the job runs if the parents of any one call allow it.
    if params and holder.flags & Flag.MERGED:
        return False
    needs |= {row[0]: row[1] for row in (yield SqlStep("edge_needs", [holder_params], fetch=True))}
    rows = [holder_params | {"parent_id": parent} for parent in parents_to_relax(params, needs)]
    return bool((yield SqlStep("edge_loosen", rows, fetch=True)))


def _new_parents(job: NewJob, holder: KeyHolder) -> SqlScript[list[After]]:
    """Return the parents of the new, duplicate job that must be added to the existing job with the same unique key.

    Parents that the existing job already waits for are left out. So are parents that have already finished, unless they
    finished only after the existing job had started.
    """
    since = holder.now if holder.claimed_at is None else holder.claimed_at
    rows = [{"child_id": holder.job_id, "parent_id": after.parent_id, "since_at": since} for after in job.after]
    new = {parent for (parent,) in (yield SqlStep("edge_new", rows, fetch=True))}
    return [after for after in job.after if after.parent_id in new]


def unique_conflict_error(job: NewJob, holder: bytes, why: str = _NOT_ENDED) -> UniqueConflict:
    """Build the error for an enqueue whose unique key another job holds."""
    key = job.options.unique or ""
    other = UUID(bytes=holder)
    return UniqueConflict(f"Unique key {key!r} of task {job.task} is held by job {other}, {why}", key=key, holder=other)


def flow_deadlock_error(children: Sequence[NewJob]) -> UsageError:
    """Build the error for a flow's child jobs, of which at least one would wait for the flow."""
    tasks = " or ".join(sorted({child.task for child in children}))
    return UsageError(
        f"{tasks} would wait for this flow, through its parents, its order key or its unique key. The flow waits for "
        "that job, so neither would finish. Nothing was enqueued. Enqueue it with flow.start instead, or call it without "
        "that parent or key."
    )
