"""Detect workers that are missing, lost, hung or failing."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from shlex import quote

from msgspec.structs import replace

from relet.formats.duration import format_us
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural, to_epoch_us
from relet.records.workers import WorkerInfo
from relet.rules.monitoring.health import STALE_TURNS
from relet.rules.monitoring.uptime import CLEAN_EXITS
from relet.rules.webhooks import webhook
from relet.runtime.clock import SECOND

MAX_REMEDIES = 5
"""The maximum number of queues for which a problem report suggests a command to start a worker."""

RECOVERY_LEASES = 2
"""How long other workers may take to requeue a dead worker's jobs before that counts as overdue.

The value is a multiple of the lease duration, and is counted from when the lease expired.
"""


def no_worker(snapshot: Snapshot) -> Problems:
    """Report that no worker is running. The problem is critical if there is work waiting.

    Nothing is reported for a new store that has no work yet.
    """
    seen_at = snapshot.facts.worker_seen_at
    waiting = [queue for queue in snapshot.queues if queue.ready]
    has_work = waiting or snapshot.facts.schedules or any(queue.scheduled for queue in snapshot.queues)
    if snapshot.claiming or (seen_at is None and not has_work):
        return
    remedies = [snapshot.remote.remedy(queue.name) for queue in waiting[:MAX_REMEDIES]]
    needs_remote_worker = any(not remedy.startswith("relet worker") for remedy in remedies)
    remedy = "; ".join(remedies) if len(waiting) == 1 or needs_remote_worker else "relet worker"
    ready_at = min((to_epoch_us(queue.oldest_ready_at) for queue in waiting if queue.oldest_ready_at), default=None)
    since_at = seen_at or ready_at or min(snapshot.facts.store_created_at, snapshot.now)
    yield Problem(Kind.NO_WORKER, "", "warning", "no worker is running", remedy, since_at, "/workers")


def lost_workers(snapshot: Snapshot) -> Problems:
    """Report workers that have stopped sending heartbeats or that died recently.

    The workers of one host are reported as one problem, because a worker that keeps crashing has a new name each time.
    """
    lapsed = [worker for worker in snapshot.workers if worker.state == "lapsed" and worker.queues != (webhook.QUEUE,)]
    died = [worker for worker in snapshot.ended_workers if worker.end_cause not in CLEAN_EXITS]
    yield from (_lapsed(workers, snapshot.now) for workers in _by_host(lapsed))
    yield from map(_died, _by_host(died))


def _by_host(workers: Iterable[WorkerInfo]) -> list[list[WorkerInfo]]:
    """Group workers by host, each group in the order in which they were last seen."""
    ordered = sorted(workers, key=lambda worker: (worker.host, worker.renewed_at))
    return [list(group) for _, group in groupby(ordered, lambda worker: worker.host)]


def _lapsed(workers: Sequence[WorkerInfo], now: int) -> Problem:
    first = workers[0]
    seen_at = to_epoch_us(first.renewed_at)
    overdue = now - seen_at > (1 + RECOVERY_LEASES) * first.lease_seconds * SECOND
    what = f"the lease of worker {first.name} has lapsed"
    if len(workers) > 1:
        what = f"the leases of {len(workers)} workers on {first.host} have lapsed"
    if held := sum(worker.held for worker in workers):
        what += f", which held {plural(held, 'job')}"
    severity = "critical" if overdue and held else "warning"
    problem = Problem(Kind.WORKER_LOST, first.host, severity, what, "relet recover", seen_at, "/workers")
    return replace(problem, causes=(Kind.NO_WORKER,), fix=("leases.recover", {}))


def _died(workers: Sequence[WorkerInfo]) -> Problem:
    last = workers[-1]
    if len(workers) == 1:
        what = f"worker {last.name} died: {last.end_cause}"
    else:
        what = f"{len(workers)} workers on {last.host} died, the last one because {last.end_cause}"
    advice = f"no job was lost; look for the cause in the logs on {last.host}"
    since_at = to_epoch_us(workers[0].renewed_at)
    return Problem(Kind.WORKER_LOST, last.host, "warning", what, advice, since_at, "/workers", (Kind.NO_WORKER,))


def hung_workers(snapshot: Snapshot) -> Problems:
    """Report workers that renew their lease but no longer poll for jobs."""
    for worker in snapshot.workers:
        polled_at = to_epoch_us(worker.turned_at) if worker.turned_at else snapshot.now
        # A worker reports its last poll with each heartbeat, so polls after the last heartbeat are unknown.
        silent_us = to_epoch_us(worker.renewed_at) - polled_at
        if worker.state == "live" and silent_us > STALE_TURNS * worker.lease_seconds * SECOND:
            name = worker.name
            what = (
                f"worker {name} is alive but has not polled for jobs for {format_us(silent_us)}: "
                "it hangs, or it cannot write to the store"
            )
            # A heartbeat can succeed on a full disk while results cannot be saved, and a stop would discard them.
            advice = (
                "check the database's disk and the worker's log, because the worker may hold unsaved results; "
                f"if the store accepts writes: relet workers stop {quote(name)}"
            )
            yield Problem(Kind.WORKER_HUNG, name, "warning", what, advice, polled_at, page_of("workers", name))


def failing_workers(snapshot: Snapshot) -> Problems:
    """Report workers with too many failed runs. If a worker's queue is failing too, the queue is reported as the cause."""
    queues = [name.removeprefix("queue:") for name in snapshot.facts.failing if name.startswith("queue:")]
    for worker in snapshot.claiming:
        health = snapshot.facts.failing.get(f"worker:{worker.name}")
        if health and health.since_at is not None:
            what = f"worker {worker.name} is not healthy: {health.standing.because}"
            causes = tuple(Kind.QUEUE_FAILING.key(queue) for queue in queues if worker.serves(queue))
            page = page_of("workers", worker.name)
            yield Problem(
                Kind.WORKER_FAILING, worker.name, "warning", what, "relet health", health.since_at, page, causes
            )


def seats_at_risk(snapshot: Snapshot) -> Problems:
    """Report failover groups that have no active worker, or no spare worker that could take over.

    Workers with the same `seat` setting form such a group, in which only one takes jobs.
    """
    for seat in {worker.seat for worker in snapshot.workers if worker.seat}:
        group = [worker for worker in snapshot.workers if worker.seat == seat]
        if not (holder := group[0].seat_holder):
            what = f"no worker has the seat {seat}: none of them starts jobs"
            advice = "relet workers ls"
        elif not any(worker.state == "standby" for worker in group):
            what = f"{holder} has the seat {seat}, and no worker is on standby"
            advice = f"relet worker --seat {quote(seat)}"
        else:
            continue
        group += [worker for worker in snapshot.ended_workers if worker.seat == seat]
        changed_at = to_epoch_us(max(worker.ended_at or worker.started_at for worker in group))
        causes = tuple(Kind.WORKER_LOST.key(worker.host) for worker in group)
        yield Problem(Kind.SEAT_AT_RISK, seat, "warning", what, advice, changed_at, "/workers", causes)
