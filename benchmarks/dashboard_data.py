"""Sample data for the dashboard benchmarks: a store with content for every page, and the paths of those pages."""

from __future__ import annotations

from benchmarks import raw
from relet.formats.ids import id_text
from relet.job.job import Claim, NewJob
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle
from relet.job.state import State
from relet.rules.monitoring.cause import cause_key
from relet.store.port.rows import DeadFilter
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, JobUsage
from relet.web.pages.routes import ALL_PAGES

FINISHED_JOBS = 190_000
READY_JOBS = 10_000
"""The numbers of finished and of ready jobs per unit of scale. At the usual scale of 10, they add up to two million."""
JOBS_WITH_COST = 1_000
"""The number of finished jobs per unit of scale that have a recorded cost. Half of them are dead letters."""
SMALL_QUEUE_JOBS = 1_000
"""The number of jobs in a second, small queue."""
CUSTOMERS = 200
ERRORS = ("no exchange rate", "the card was declined", "the mailbox is full", "timed out", "no such product")


def fill_store(store: Store, scale: int) -> None:
    """Fill the store with succeeded, dead and ready jobs of many customers."""
    for _ in range(scale):
        store.enqueue(_orders(FINISHED_JOBS - JOBS_WITH_COST))
        raw.drain(store, 1000, 120)
    session_id = raw.open_session(store)
    for _ in range(scale):
        store.enqueue(_orders(JOBS_WITH_COST))
        claims = store.turn(session_id, (), JobUpdates(), ClaimRequest(JOBS_WITH_COST, raw.LANES, (raw.TASK,))).claims
        usage = [JobUsage(item.job_id, item.epoch, 1, "cost", "0.02", "USD", '{"model":"large"}') for item in claims]
        store.turn(session_id, [_settle_for(n, item) for n, item in enumerate(claims)], JobUpdates(usage=usage), None)
    store.enqueue(_orders(READY_JOBS * scale))
    store.enqueue([NewJob(item, raw.TASK, "other") for item in raw.IDS.jobs(SMALL_QUEUE_JOBS)])
    store.track_causes()


def _orders(count: int) -> list[NewJob]:
    args = '{{"customer":"shop-{}","order":{}}}'.format
    return [NewJob(item, raw.TASK, args=args(n % CUSTOMERS, n)) for n, item in enumerate(raw.IDS.jobs(count))]


def _settle_for(n: int, claim: Claim) -> Settle:
    ran = (claim.queue, claim.task, 1_000 * n, 500 * n)
    if n % 2:
        return Settle(claim.job_id, claim.epoch, Ended.SUCCESS, State.SUCCEEDED, result="null", ran=ran)
    error = f"ValueError: {ERRORS[n % len(ERRORS)]}, order {n}"
    return Settle(
        claim.job_id, claim.epoch, Ended.FAILURE, State.DEAD, error=error, dead_reason=DeadReason.PERMANENT, ran=ran
    )


def page_paths(store: Store) -> list[str]:
    """Return the dashboard paths to benchmark: every menu page, some detail pages, and common searches."""
    (dead,) = store.insights.dead(DeadFilter(limit=1))
    job = f"/jobs/{id_text(dead.job_id)}"
    queries = ("state:succeeded", "state:ready", "state:dead", "queue:other", "customer:shop-7")
    return [
        *(item.path for item in ALL_PAGES if "{" not in item.path),
        *(f"/jobs?q={query}" for query in queries),
        *("?range=7d", "/tasks?range=7d", "/customers?field=args.order", "/queues/default", "/workers/raw"),
        *(job, f"{job}/compare", f"/dead?cause={cause_key(dead.task, dead.error)}", "/dead?view=open"),
    ]
