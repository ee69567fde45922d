"""Keep a handler from overwriting the work of a later run, as a late "failed" would overwrite "indexed".

A *handler* is the job that `on_failure` or `on_cancel` starts for a job's bad end (see `end_notices.py`). A later run is a
retry of that job, or another job with its unique key. It starts only when the handler has ended.

That is checked when the later run is claimed. The bad end is committed by then, so the check cannot miss it, whichever
route or version of Relet has enqueued or retried the job.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from relet.errors import Refused
from relet.formats.ids import id_text
from relet.job.job import Claim, Flag, Options, options_of
from relet.job.outcome import Ended, Outcome
from relet.job.state import State
from relet.rules.monitoring.run_stats import RunResult
from relet.runtime.clock import FAR_FUTURE, MS, SECOND
from relet.store.db.db_connection import SqlScript, SqlStep, Tx, run_script
from relet.store.db.ledger import Effect, note
from relet.store.dependencies.consequences import Moved, consequences, record_uncounted
from relet.store.dependencies.next_runs import wait_after_claim
from relet.store.dependencies.waits import waits_for
from relet.store.jobs.reorder import CANCEL_STATEMENTS, PENDING_STATES, job_params, read_state

MAX_POLL_DELAY_US = 30 * SECOND
"""The longest pause of a job that waits for a handler which is not enqueued yet. The pauses double up to this."""

_DROPPED = "the job that it was to handle has been retried"
_REPORTS_END = int(Flag.REPORTS_END)
_RESUMES = int(Flag.RESUMES)
_UNIQUE = int(Flag.UNIQUE)


# ── Later runs wait ──


def may_follow_handler(claim: Claim) -> bool:
    """Return whether this claim may be a later run. A flow that resumes has been checked before."""
    if claim.flags & (_REPORTS_END | _RESUMES) != _REPORTS_END:
        return False
    return bool((claim.flags & _UNIQUE or claim.epoch > 1) and options_of(claim.options).handlers)


def held_for_handler(claim: Claim) -> Claim:
    """Return the claim with the outcome that gives its job back. A customer's hold goes first."""
    delay_us = min(100 * MS * (2 ** min(options_of(claim.options).false_starts, 10) - 1), MAX_POLL_DELAY_US)
    reason = "waits for the on_failure or on_cancel handler of an earlier run"
    return replace(claim, hold=claim.hold or Outcome(Ended.WAIT, error=reason, delay_us=delay_us, started=False))


def hold_behind_handlers(tx: Tx, claims: Sequence[Claim]) -> tuple[Claim, ...]:
    """Return all these new claims, with the field `hold` set on those that must wait for a handler."""
    later = [claim for claim in claims if may_follow_handler(claim)]
    if not later:
        return tuple(claims)
    # Read the notices first. A notice that is consumed in between is then found as a handler.
    noticed = {
        (task, identity)
        for task in sorted({claim.task for claim in later})
        for job_id, options in tx.all("end_notice_of_task", task=task)
        for identity in (job_id, options_of(options).unique or job_id)
    }
    runs = [(claim.job_id, claim.task, options_of(claim.options).unique) for claim in later]
    held = {job_id for job_id, task, key in runs if (task, job_id) in noticed or (task, key) in noticed}
    held.update(job_id for job_id, _ in run_script(tx, _handlers_ahead_of(runs)))
    return tuple([held_for_handler(claim) if claim.job_id in held else claim for claim in claims])


def wait_for_handlers(job_ids: Sequence[bytes]) -> SqlScript[None]:
    """Make each of these jobs depend on the handlers that it must wait for.

    Call this right after the jobs change from `running` to `scheduled`.
    """
    rows = yield SqlStep("flow_unique_key", job_params(job_ids), fetch=True)
    runs = [(job_id, task, options.unique) for job_id, task, text in rows if (options := options_of(text)).handlers]
    for job_id, handler_id in (yield from _handlers_ahead_of(runs)):
        yield from wait_after_claim(job_id, handler_id)


def _handlers_ahead_of(runs: Sequence[tuple[bytes, str, str | None]]) -> SqlScript[list[tuple[bytes, bytes]]]:
    """Pair each job, given as (id, task, unique key), with its unfinished handlers and those of its key.

    A handler that is itself waiting for the job is left out, to avoid a deadlock.
    """
    keys = [{"job_id": job_id, "task": task, "key": key} for job_id, task, key in runs if key is not None]
    own = yield SqlStep("handler_of_job", job_params([job_id for job_id, _, _ in runs]), fetch=True)
    of_keys = yield SqlStep("handler_of_key", keys, fetch=True)
    pairs: list[tuple[bytes, bytes]] = []
    for job_id, handler_id in sorted({*own, *of_keys}):
        if not (yield from waits_for([handler_id], job_id)):
            pairs.append((job_id, handler_id))
    return pairs


# ── Retries ──


def drop_unstarted_handlers(tx: Tx, retried: Mapping[bytes, str | None]) -> None:
    """Cancel the handlers that have not begun. `retried` has the stored options of the jobs being retried, by id."""
    job_ids = sorted(job_id for job_id, text in retried.items() if options_of(text).handlers)
    if not job_ids:
        return
    # This waits for a worker that is consuming a notice, so the next statement sees the handler that it enqueues.
    _shelve_notices(tx, job_ids)
    ended_ids = {handler_id: job_id for job_id, handler_id in tx.each("handler_of_job", job_params(job_ids))}
    moves: list[Moved] = []
    for state in PENDING_STATES if ended_ids else ():
        # A handler that another transaction has locked is probably being claimed, so the job waits for it.
        flags = dict[bytes, int](tx.each(f"purge_lock_{state}", job_params(sorted(ended_ids))))
        claims = tx.each("step_child_claims", job_params(sorted(flags)))
        unstarted = sorted(job_id for job_id, epoch, text in claims if not options_of(text).starts(epoch))
        for name in ("purge_finished", *CANCEL_STATEMENTS[state]) if unstarted else ():
            tx.many(name, [{"job_id": job_id, "reason": _DROPPED} for job_id in unstarted])
        moves += [Moved(job_id, flags[job_id], State.CANCELLED) for job_id in unstarted]
    if moves:
        run_script(tx, consequences(moves, later=True))
        run_script(tx, record_uncounted((moved.job_id, RunResult.CANCELLED) for moved in moves))
        note(Effect.HANDLER_DROPPED, (moved.job_id for moved in moves))
        # An undo of the retry makes these notices due again.
        unhandled = sorted({ended_ids[moved.job_id] for moved in moves})
        tx.many("end_notice_add", job_params(unhandled))
        _shelve_notices(tx, unhandled)


def _shelve_notices(tx: Tx, job_ids: Sequence[bytes]) -> None:
    tx.many("end_notice_shelve", [{"job_id": job_id, "never_at": FAR_FUTURE} for job_id in job_ids])


def refuse_handler_retry(tx: Tx, job_id: bytes, options: Options) -> None:
    """Raise Refused if this dead job is a handler, and the job that it handles has been retried since."""
    if options.handles is None:
        return
    ended_id = bytes.fromhex(options.handles)
    # The locks keep that job from being retried, and from starting, before this retry is committed.
    if tx.each("dead_lock", job_params([ended_id])):
        return
    tx.each("lock_finished", job_params([ended_id]))
    if read_state(tx, ended_id) not in (State.CANCELLED, State.DEAD, None):
        raise Refused(
            f"Job {id_text(job_id)} cannot be retried, because it handles a bad end of job {id_text(ended_id)}, which has "
            "been retried since. It could overwrite what that job has done. Nothing was changed. Close it with: "
            f"relet dead resolve {id_text(job_id)}"
        )
