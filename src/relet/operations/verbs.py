"""The one table of the changes that can be made to jobs, and of how a bulk action undoes each.

Every interface translates onto it, whether it changes one job, all that match a filter, or a bulk action's next batch.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Literal, NamedTuple

from msgspec.structs import replace

from relet.errors import NotFound, PayloadError, Refused, ReletError
from relet.formats.envelope import key_of
from relet.formats.textsafe import storable
from relet.job.job import options_of
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, SettleAnswer, settle
from relet.job.state import State
from relet.job.steps import StepKind, StepRow
from relet.operations import cancels, copies
from relet.operations.arguments import retry_with
from relet.operations.change_run import (
    MAX_TRANSACTION_CHARS,
    Apply,
    ChangeRequest,
    ChangeRun,
    Check,
    done,
    ids_of,
    outcome,
    refused,
)
from relet.operations.matching import PENDING_STATES
from relet.operations.repeats import check_interrupted, check_retry
from relet.records.jobs import Change
from relet.runtime.clock import jitter
from relet.store.db.ledger import Effect, note, note_steps, tentative_notes
from relet.store.port.admin import DeadLetterFacts
from relet.store.port.flows import FinishedStep
from relet.store.port.rows import JobRow
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates

BulkVerb = Literal["cancel", "snooze", "prioritize", "retry", "resolve", "reopen", "again", "delete"]
"""The verbs with which a user can start a bulk action."""
FINISHED = (State.SUCCEEDED, State.CANCELLED)
BACKUPS_PER_READ = 25
"""The number of jobs to back up at once. It is small because a backup includes the job's log, of unknown size."""
RAN_AGAIN = "it has run again since it was selected"

_DEAD = (State.DEAD,)
_NOT_DEAD = "it is no longer a dead letter"


def _flows(run: ChangeRun, rows: Sequence[JobRow]) -> set[bytes]:
    return {job_id for job_id, ties in run.store.insights.job_ties(ids_of(rows)).items() if ties.is_flow}


# ── Pending and running jobs ──


def _pending_results(rows: Sequence[JobRow], states: Mapping[bytes, State | None], did: str) -> list[Change]:
    return [
        outcome(row.id, states[row.id], PENDING_STATES, did, "it is {}, so it is no longer pending") for row in rows
    ]


def _snooze(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    timing_out = _timing_out_earlier(run, rows)
    why = "its wait for an event would time out before then, so use `relet flows extend` instead"
    changes = iter(_reschedule(run, [row for row in rows if row.id not in timing_out]))
    return [refused(row.id, why, row.state) if row.id in timing_out else next(changes) for row in rows]


def _timing_out_earlier(run: ChangeRun, rows: Sequence[JobRow]) -> set[bytes]:
    """Return the flows that a snooze would leave asleep after their wait has stopped accepting events."""
    run_at = run.request.run_at
    suspended = [row.id for row in rows if row.state is State.SCHEDULED and row.epoch]
    if run_at is None or not suspended:
        return set()
    return {
        job_id
        for job_id, steps in run.store.insights.open_steps(suspended).items()
        if any(step.kind is StepKind.WAIT and step.due_at is not None and step.due_at < run_at for step in steps)
    }


def _reschedule(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    for row in rows if run.action_id else ():
        run.snapshots[row.id] = replace(run.snapshots[row.id], time_limits=options_of(row.options).time_limits)
    states = run.store.snooze_many(dict.fromkeys(ids_of(rows), run.request.run_at))
    return _pending_results(rows, states, "due now" if run.request.run_at is None else "put off")


def _undo_snooze(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Restore each job's previous due time, expiry and deadline.

    A flow that has started is made due now instead, because the event that it was waiting for may have arrived in the
    meantime. Otherwise it simply goes back to waiting.
    """
    flows = {job_id for job_id in _flows(run, rows) if run.store.insights.steps(job_id)}
    due = {row.id: None if row.id in flows else run.snapshots[row.id].run_at for row in rows}
    limits = {row.id: saved for row in rows if (saved := run.snapshots[row.id].time_limits) is not None}
    return _pending_results(rows, run.store.snooze_many(due, limits), "undone")


def _prioritize(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    states = run.store.prioritize_many(dict.fromkeys(ids_of(rows), run.request.priority))
    return _pending_results(rows, states, "given another priority")


def _undo_prioritize(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    priorities = {row.id: run.snapshots[row.id].priority for row in rows}
    return _pending_results(rows, run.store.prioritize_many(priorities), "undone")


def _hold(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    hold = next((candidate for candidate in run.store.insights.holds() if candidate.name == run.request.hold), None)
    if hold is None:
        return [refused(row.id, "the customer was resumed", row.state) for row in rows]
    run.store.park([row.id for row in rows if hold.blocks_job(row.args, row.options)], hold.name)
    # Report every pending job as paused, even if `park` could not postpone it.
    # Such a job still does not run, because a worker postpones any job that it claims for a paused customer.
    return _pending_results(rows, {row.id: row.state for row in rows}, "put on hold")


def _release(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Take running jobs from their workers, and make them ready again. The runs do not count as failed attempts.

    When a worker notices that it has lost a job, it signals the run to stop. The store rejects that run's later writes.
    """
    store = run.store
    released = Outcome(Ended.RELEASE, error=storable(f"taken back from its worker by {run.by}"))

    def release(job_id: bytes) -> State | None:
        row = store.insights.job(job_id)
        if row is None or row.state is not State.RUNNING or row.session_id is None:
            return row and row.state
        settles = [settle(claim, released, Policy(), jitter()) for claim in store.claims(row.session_id, [job_id])]
        if settles and store.turn(row.session_id, settles, JobUpdates(), None).answers == (SettleAnswer.ACCEPTED,):
            return State.RUNNING
        current = store.insights.job(job_id)  # The run ended first.
        return current and (State.READY if current.state is State.RUNNING else current.state)

    return [outcome(row.id, release(row.id), [State.RUNNING], "taken back", "it is {}, not running") for row in rows]


def _cancel_copies(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Undo the verb again. A copy that has become a flow with steps to undo goes on."""
    copy_ids = {row.id: run.snapshots[row.id].copy_id for row in rows}
    spared = run.store.insights.family(copy_ids.values(), only_flows=True).jobs_that_undo
    others = [copy_id for copy_id in copy_ids.values() if copy_id not in spared]
    states = run.store.cancel_many(others, run.reason, run.by, run.request.grace_us)
    return [
        refused(job_id, "its copy is a flow with steps to undo; cancel that by its id", None)
        if copy_id in spared
        else outcome(job_id, states[copy_id], (*cancels.UNFINISHED, State.CANCELLED), "undone", "it is {}")
        for job_id, copy_id in copy_ids.items()
    ]


# ── Dead letters ──


def _retry(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    dependents = run.request.dependents
    for job_id, letter in run.store.insights.dead_letters(ids_of(rows)).items() if run.action_id else ():
        facts = DeadLetterFacts(*(getattr(letter, name) for name in DeadLetterFacts._fields))
        run.snapshots[job_id] = replace(run.snapshots[job_id], letter=facts)
    new_args = _new_arguments(run, rows)
    together = [] if new_args or len(rows) == 1 else ids_of(rows)
    retried = set(run.store.retry_many_dead(together, run.by, dependents=dependents) if together else ())

    def retry_alone(row: JobRow) -> Change:
        """Retry a job that has new arguments, or find out why the store has skipped it."""
        if isinstance(args := new_args.get(row.id), ReletError):
            raise args
        if run.call is not None and args is not None:
            is_retried = retry_with(run.call, row.id, args, dependents=dependents)
        else:
            is_retried = run.store.retry_dead(row.id, None, run.by, dependents=dependents)
        if is_retried:
            return done(row.id, "retried", State.DEAD)
        current = run.store.insights.job(row.id)
        refusal = "it is {}; only dead jobs can be retried. To rerun any other job, enqueue it again"
        return outcome(row.id, current and current.state, (), "", refusal)

    changes = [
        done(row.id, "retried", State.DEAD) if row.id in retried else run.attempt(row, retry_alone) for row in rows
    ]
    note_cancelled_dependents(run.store, [row.id for row, change in zip(rows, changes, strict=True) if change.done])
    return changes


def _retry_from(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    def retry(row: JobRow) -> Change:
        if retry_flow_from(run.store, row, run.request.step, run.by, dependents=run.request.dependents, only_dead=True):
            return done(row.id, "retried", State.DEAD)
        return refused(row.id, _NOT_DEAD, row.state)

    return [run.attempt(row, retry) for row in rows]


def retry_flow_from(store: Store, flow: JobRow, step: str, by: str, **options: bool) -> list[StepRow] | None:
    """Call the store's method of this name, and note the finished steps that it discards, also in child flows."""
    with tentative_notes():
        reset = store.retry_flow_from(flow.id, step, by, **options)
    if reset is None:
        return None
    steps = [row for row in reset if not row.is_memo]
    finished = [
        FinishedStep(flow.id, flow.task, row.event, row.undo) for row in steps if row.has_succeeded or row.doubt
    ]
    below = store.insights.with_flows_below(row.child_id for row in steps if row.child_id)
    note_steps(Effect.STEPS_RESET, [*finished, *store.insights.finished_steps(child.job_id for child in below)])
    note_cancelled_dependents(store, [flow.id])
    return steps


def note_cancelled_dependents(store: Store, retried: Sequence[bytes]) -> None:
    note(Effect.DEPENDENT_LEFT_CANCELLED, store.insights.skipped_dependents(retried))


def _new_arguments(run: ChangeRun, rows: Sequence[JobRow]) -> dict[bytes, str | ReletError]:
    """Encode the new arguments of all jobs before any is retried. Raises PayloadError if they fit none of the jobs."""
    call = run.call
    if call is None or run.arguments is None:
        return {}
    encoded: dict[bytes, str | ReletError] = {}
    for row in rows:
        try:
            encoded[row.id] = run.arguments(row)
        except (PayloadError, Refused, NotFound) as error:
            encoded[row.id] = error
    invalid = [each for each in encoded.values() if isinstance(each, PayloadError)]
    is_first_batch = not (call.audit.done or call.ledger.previewed)
    if invalid and (run.is_strict or (len(invalid) == len(rows) and is_first_batch)):
        raise invalid[0]
    return encoded


def _undo_retry(run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    flows = _flows(run, rows)
    letters = [(row.id, letter) for row in rows if (letter := run.snapshots[row.id].letter) and row.id not in flows]
    dead_again = run.store.undo_retries(letters)

    def why_not(row: JobRow) -> str:
        if row.id in flows:
            return "it is a flow, whose steps were reopened"
        return "it is cancelled" if row.state is State.CANCELLED else "it has started again"

    return [
        done(row.id, "undone", row.state) if row.id in dead_again else refused(row.id, why_not(row), row.state)
        for row in rows
    ]


def _set_resolved(run: ChangeRun, rows: Sequence[JobRow], *, resolved: bool) -> list[Change]:
    notes = dict.fromkeys(ids_of(rows), run.request.note)
    if resolved and not run.request.note:
        notes |= {
            job_id: letter.notes or "" for job_id, letter in run.store.insights.dead_letters(ids_of(rows)).items()
        }
    # The store skips a job that has failed again since it was selected, because nobody has seen that failure.
    epochs = {row.id: run.snapshots.get(row.id, row).epoch for row in rows}
    changed = set(run.store.resolve_many_dead(notes, resolved, run.by, epochs))
    return [
        done(row.id, "resolved" if resolved else "reopened", State.DEAD)
        if row.id in changed
        else refused(row.id, RAN_AGAIN if row.state is State.DEAD else _NOT_DEAD, row.state)
        for row in rows
    ]


_resolve = partial(_set_resolved, resolved=True)
_reopen = partial(_set_resolved, resolved=False)


# ── Deleting ──


def _delete(run: ChangeRun, rows: Sequence[JobRow], *, dead: bool) -> list[Change]:
    """Delete dead letters or finished jobs. A bulk action keeps a backup of each job that is not a flow."""
    store = run.store
    for_good = not run.action_id
    without_backup = set(ids_of(rows)) if for_good else _flows(run, rows)
    backups = _back_up(run, [row.id for row in rows if row.id not in without_backup])
    job_ids = [row.id for row in rows if row.id in without_backup or row.id in backups]
    deleted = set((store.delete_many_dead if dead else store.delete_many_finished)(job_ids, for_good=for_good))

    def delete_alone(row: JobRow) -> Change:
        """Find out why the store has skipped a job."""
        if row.id not in job_ids:
            return refused(row.id, "it is too large for a backup; delete it on its own", row.state)
        if dead:
            is_deleted = store.delete_dead(row.id, for_good=for_good)
            return done(row.id, "deleted", State.DEAD) if is_deleted else refused(row.id, _NOT_DEAD, row.state)
        state = store.delete_job(row.id, for_good=for_good)
        refusal = "it is dead: delete its dead letter" if state is State.DEAD else "it is {}: cancel it first"
        return outcome(row.id, state, FINISHED, "deleted", refusal)

    changes = [
        done(row.id, "deleted", row.state) if row.id in deleted else run.attempt(row, delete_alone) for row in rows
    ]
    run.backups |= {
        row.id: backups[row.id] for row, change in zip(rows, changes, strict=True) if change.done and row.id in backups
    }
    return changes


def _back_up(run: ChangeRun, job_ids: Sequence[bytes]) -> dict[bytes, str]:
    """Back up as many jobs as fit into one transaction, and leave the rest for the next.

    A job that is too large for any transaction gets no backup.
    """
    backups: dict[bytes, str] = {}
    size = 0
    for start in range(0, len(job_ids), BACKUPS_PER_READ):
        for job_id, backup in run.store.back_up(job_ids[start : start + BACKUPS_PER_READ]).items():
            if len(backup) > MAX_TRANSACTION_CHARS:
                continue
            size += len(backup)
            if size > MAX_TRANSACTION_CHARS:
                run.deferred.update(job_ids[job_ids.index(job_id) :])
                return backups
            backups[job_id] = backup
    return backups


def _undo_delete(_run: ChangeRun, rows: Sequence[JobRow]) -> list[Change]:
    """Refuse the deleted flows whose ids exist again. A job with a backup goes to `restore_deleted` instead."""
    return [refused(row.id, "another job has its id", row.state) for row in rows]


def restore_deleted(run: ChangeRun, backups: Mapping[bytes, str]) -> dict[bytes, str]:
    """Restore deleted jobs from their backups. Return for each the reason why that failed, or "" on success."""
    unreadable = {job_id: f"key {key} is not in RELET_KEYS" for job_id in backups if (key := key_of(backups[job_id]))}
    restored = run.store.restore({job_id: backups[job_id] for job_id in backups if job_id not in unreadable})
    run.backups |= dict.fromkeys(restored, "")
    return dict.fromkeys(backups, "another job has its id") | unreadable | dict.fromkeys(restored, "")


# ── The table ──


class Verb(NamedTuple):
    """One kind of change, such as cancel or retry."""

    past: str
    """The past participle for messages, as in "12 jobs cancelled"."""
    scope: str
    """The permission that a bulk action with this verb needs."""
    states: Sequence[State]
    """The states that a filter searches, in the order in which jobs pass through them.

    A job that moves on to its next state during the search is therefore still found.
    """
    apply: Apply
    undo: Apply | None = None
    check: Check | None = None
    resolved: bool | None = None
    """Which dead letters a bulk action selects by default: resolved ones (True) or unresolved ones (False)."""
    oldest_first: bool = False
    """Whether the change requeues jobs, which must then keep their order."""


VERBS: Mapping[str, Verb] = {
    "cancel": Verb(
        "cancelled", "jobs.cancel-matching", cancels.UNFINISHED, cancels.cancel, copies.undo_cancel, cancels.check_flows
    ),
    "purge": Verb("cancelled", "queues.purge", PENDING_STATES, cancels.purge, check=cancels.check_flows),
    "snooze": Verb("rescheduled", "jobs.snooze-matching", PENDING_STATES, _snooze, _undo_snooze, oldest_first=True),
    "prioritize": Verb(
        "reprioritized", "jobs.prioritize-matching", PENDING_STATES, _prioritize, _undo_prioritize, oldest_first=True
    ),
    "release": Verb("released", "jobs.release-matching", [State.RUNNING], _release),
    "hold": Verb("put on hold", "customers.hold", (State.WAITING, State.READY), _hold),
    "retry": Verb(
        "retried", "dead.retry-matching", _DEAD, _retry, _undo_retry, check_retry, resolved=False, oldest_first=True
    ),
    "retry from": Verb("retried", "dead.retry-from-matching", _DEAD, _retry_from, check=check_retry, oldest_first=True),
    "resolve": Verb("resolved", "dead.resolve-matching", _DEAD, _resolve, _reopen, resolved=False),
    "reopen": Verb("reopened", "dead.resolve-matching", _DEAD, _reopen, _resolve, resolved=True),
    "again": Verb(
        "enqueued again",
        "jobs.run-again-matching",
        FINISHED,
        copies.run_again,
        _cancel_copies,
        check_interrupted,
        oldest_first=True,
    ),
    "delete": Verb("deleted", "jobs.delete-matching", FINISHED, partial(_delete, dead=False), _undo_delete),
    "delete dead": Verb("deleted", "dead.delete-matching", _DEAD, partial(_delete, dead=True), _undo_delete),
}


def verb_of(request: ChangeRequest) -> Verb:
    """Return the verb of a bulk action. It deletes dead letters if its query asks for dead jobs."""
    query = request.query
    dead = query.state is State.DEAD or query.causes is not None or query.resolved is not None
    return VERBS["delete dead" if request.verb == "delete" and dead else request.verb]


def check_jobs(run: ChangeRun, rows: Sequence[JobRow]) -> tuple[list[JobRow], list[Change]]:
    """Return the jobs that pass the verb's check, and the results for the others. Call this outside a transaction."""
    check = VERBS[run.request.verb].check
    skipped: Mapping[bytes, str] = check(run, rows) if check and rows else {}
    results = [refused(row.id, skipped[row.id], row.state) for row in rows if row.id in skipped]
    return [row for row in rows if row.id not in skipped], results
