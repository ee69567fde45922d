"""Give back the rate allowance of jobs that a worker claimed, and then postponed without starting them.

For example, an old worker postpones a job many times while the job waits for a worker with newer code.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from relet.job.job import Flag
from relet.job.settlement import Settle
from relet.rules.limits.limits import rule_name
from relet.store.db.db_connection import Tx
from relet.store.limits.queue_limits import rule_of


def refund_keyed_rates(tx: Tx, postponed: Sequence[Settle]) -> None:
    """Keep these jobs out of the rate counters of their keyed limits. Call this before their slots are freed."""
    if rows := [{"job_id": settle.job_id} for settle in postponed if settle.flags & Flag.GATED]:
        tx.many("slot_refund", rows)


def refund_queue_rates(tx: Tx, postponed: Sequence[Settle]) -> None:
    """Remove the claims of these jobs from the rate counters of their queues.

    This locks the queues' rules as a claim does, so call it after the transaction has taken its other locks.
    """
    counted = [
        {"job_id": settle.job_id, "epoch": settle.epoch}
        for settle in postponed
        if settle.flags & Flag.COUNTED and not settle.flags & Flag.RESUMES
    ]
    if not counted:
        return
    claim_times: defaultdict[str, list[int]] = defaultdict(list)
    for queue, claimed_at in tx.each("postponed_claim", counted):
        claim_times[rule_name(queue)].append(claimed_at)
    for name, times in sorted(claim_times.items()):
        rates = [rate for row in tx.all("limit_lock", rule=name) for rate in rule_of(row).rates]
        for (window_us, step), units in Counter((r.window_us, r.step(at)) for r in rates for at in times).items():
            tx.run("tally_refund", rule=name, window_us=window_us, step=step, units=units)
