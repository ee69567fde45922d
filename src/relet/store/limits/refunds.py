"""Give back the rate allowance of jobs that a worker has claimed and not started.

For example, a job may have expired, or an old worker may postpone it while it waits for a worker with newer code.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from relet.job.job import ClaimKey, Flag
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.job.state import State
from relet.rules.limits.limits import rule_name
from relet.store.db.db_connection import Row, Tx
from relet.store.limits.queue_limits import rule_of

_COUNTED = int(Flag.COUNTED)
_GATED = int(Flag.GATED)
_RESUMES = int(Flag.RESUMES)


def is_refunded(settle: Settle) -> bool:
    """Return whether this claim gives its start back. A flow that goes on to wait does not, because it resumes for free."""
    return not settle.started and settle.ended is not Ended.WAIT


def used_queue_rate(flags: int) -> bool:
    """Return whether a claim with these flags was counted against the rate of its queue."""
    return flags & (_COUNTED | _RESUMES) == _COUNTED


def refund_keyed_rates(tx: Tx, settles: Sequence[Settle]) -> None:
    """Keep these jobs out of the rate counters of their keyed limits. Call this before their slots are freed.

    A job that becomes ready again keeps its slots, and uses them when it starts.
    """
    if rows := [{"job_id": one.job_id} for one in settles if one.flags & _GATED and one.to is not State.READY]:
        tx.many("slot_refund", rows)


def read_counted_claims(tx: Tx, session_id: bytes, keys: Iterable[ClaimKey]) -> list[Row]:
    """Return (queue, claim time) for each of these claims that is valid and still counts against its queue's limit."""
    rows = [{"job_id": job_id, "session_id": session_id, "epoch": epoch} for job_id, epoch in sorted(set(keys))]
    return tx.each("counted_claim", rows) if rows else []


def refund_queue_rates(tx: Tx, counted: Sequence[Row]) -> None:
    """Remove claims from the rate counters of their queues. `counted` comes from `read_counted_claims`.

    This locks the queues' rules as a claim does, so call it after the transaction has taken its other locks.
    """
    claim_times: defaultdict[str, list[int]] = defaultdict(list)
    for queue, claimed_at in counted:
        claim_times[rule_name(queue)].append(claimed_at)
    for name, times in sorted(claim_times.items()):
        rates = [rate for row in tx.all("limit_lock", rule=name) for rate in rule_of(row).rates]
        for (window_us, step), units in Counter((r.window_us, r.step(at)) for r in rates for at in times).items():
            tx.run("tally_refund", rule=name, window_us=window_us, step=step, units=units)
