"""Delete the totals and the health of queues that are no longer used, so that they leave the metrics and the pages."""

from __future__ import annotations

import json

from relet.runtime.clock import DAY, HOUR
from relet.store.db.db_connection import Tx, now_in
from relet.store.limits.queues import all_queues
from relet.store.metrics.health import QUEUE
from relet.store.port.isolation import Selection

RETIRED_AFTER_US = 100 * DAY
"""How long a queue must be unused. A queue that is needed once a quarter stays."""
_CHECK = "retired queues"


def forget_retired_queues(keep_finished_us: int, tx: Tx, selection: Selection) -> int:
    """Forget the retired queues, and return their number. One worker does this for all, once an hour.

    A queue stays for as long as its finished jobs are kept.
    """
    if any(0 <= now_in(tx) - at < HOUR for (at,) in tx.all("done_at", what=_CHECK)):
        return 0
    if not tx.run("done_claim", what=_CHECK, every_us=HOUR):
        return 0
    disused = {queue for (queue,) in tx.all("queues_disused", older_us=max(RETIRED_AFTER_US, keep_finished_us))}
    if disused:
        disused -= _configured_queues(tx)
    if disused:  # Read all unfinished jobs only now, when a queue is about to be forgotten.
        disused -= {queue for (queue,) in tx.all("queues_with_jobs")}
    retired = selection.take(sorted(disused), "queue")
    for statement in ("stats_forget_queue", "watch_end", "outages_forget"):
        tx.many(statement, [{"queue": queue} for queue in retired])
    tx.many("health_drop", [{"subject": f"{QUEUE}{queue}"} for queue in retired])
    return len(retired)


def _configured_queues(tx: Tx) -> set[str]:
    """Return the queues that have a limit, a pause or a schedule, or that a worker names."""
    return {
        *(row.name for row in all_queues(tx, cap=0)),
        *(json.loads(definition).get("queue", "default") for _, _, definition, *_ in tx.all("schedule_rows", kind="")),
        *(queue for _, queues, *_ in tx.all("outage_workers") for queue in json.loads(queues)),
    }
