"""Detect problems of the store itself, and enqueues that are stuck on their way into it.

An application can enqueue with plain SQL by inserting a row into the inbox table, and a worker then turns that row into
a job. Rows that no worker has picked up are reported.

Jobs and events can also be stuck in the outbox of the application's database. Workers report the rows that they cannot
relay. Rows that no worker has seen are found only if this process has loaded the app, which alone knows that database.
"""

from __future__ import annotations

import shlex
from functools import lru_cache

from relet.formats.duration import format_us
from relet.formats.suggest import nearest
from relet.formats.textsafe import shown
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.cluster import ClusterHealth, is_degraded
from relet.records.formatting import plural
from relet.runtime.clock import MINUTE, SECOND
from relet.store.db.copies import COPY_ADVICE, IS_COPY
from relet.store.external_tx.outbox import peek
from relet.store.move.leftovers import abandoned_stores, move_started_at
from relet.store.node_status import has_several_nodes, query_nodes
from relet.store.port.inbox import MAX_WAIT_US, InboxGroup, Obstacle, OutboxStall
from relet.store.port.problems import TableLock, VacuumBlocker

# ── The store and its nodes ──


NODE_QUERY_INTERVAL_US = 10 * SECOND
OUTLASTED_RUNS = 5_000
"""After this many runs beside an open transaction, a job costs PostgreSQL several times as much."""
OUTLASTED_US = 5 * MINUTE
"""How long the transaction must stay open after those runs to be listed."""
_ADVICE = "relet cluster health"


def node_problems(snapshot: Snapshot) -> Problems:
    """Report that the node that this process uses refuses writes, or that the cluster is degraded."""
    store = snapshot.store
    healthy_at = snapshot.facts.nodes_healthy_at or snapshot.now
    if store.url.startswith("cluster:"):
        facts = store.insights.health(cap=1)
        times = facts["healthy_times"]
        healthy_at = times.cluster_at
        if facts["obstacle"]:
            what = f"node {facts['node']} {facts['obstacle']}"
            yield Problem(Kind.NODE_UNAVAILABLE, str(facts["node"]), "critical", what, _ADVICE, times.node_at, "/nodes")
            return
    if (cluster := read_nodes(snapshot)) and is_degraded(cluster):
        severity = "warning" if cluster.is_healthy else "critical"
        yield Problem(Kind.CLUSTER_DEGRADED, "", severity, cluster.summary, _ADVICE, healthy_at, "/nodes")


def unadopted_copy(snapshot: Snapshot) -> Problems:
    """Report that the store waits for someone to say whether it replaces its original."""
    if snapshot.store.insights.is_copy():
        since_at = min(snapshot.facts.worker_seen_at or snapshot.facts.store_created_at, snapshot.now)
        yield Problem(Kind.STORE_IS_COPY, "", "critical", IS_COPY, COPY_ADVICE, since_at, "/health")


def blocked_vacuum(snapshot: Snapshot) -> Problems:
    """Report an open transaction that slows the store. It may be a backup or a report, so it raises no alert."""
    blocker = snapshot.store.insights.vacuum_blocker(snapshot.now - OUTLASTED_US, OUTLASTED_RUNS)
    if blocker is None or blocker.runs < OUTLASTED_RUNS:
        return
    if blocker.open_us is not None and blocker.open_us < OUTLASTED_US:
        return  # Its snapshot has inherited the age of a transaction that has just ended.
    holder, advice = describe_vacuum_blocker(blocker)
    what = f"jobs are getting slower, because {holder} has held back vacuum during at least {blocker.runs:,} runs"
    # Runs are counted by the minute, so they can seem to have begun before the transaction.
    since_at = max(blocker.since_at, snapshot.now - blocker.open_us) if blocker.open_us else blocker.since_at
    yield Problem(Kind.VACUUM_BLOCKED, "", "warning", what, advice, since_at, "/health", quiet=True, advisory=True)


def describe_vacuum_blocker(blocker: VacuumBlocker) -> tuple[str, str]:
    """Name what holds back vacuum, and say how to end it."""
    literal = "'" + blocker.name.replace("'", "''") + "'"
    match blocker.kind:
        case "session":
            advice = (
                f"unless it is a backup or other work that you need, end it: select pg_terminate_backend({blocker.pid})"
            )
            return describe_session(blocker), advice
        case "standby":
            advice = "find it in the standby's pg_stat_activity, and end it unless you need it"
            return f"a transaction on the standby behind {describe_session(blocker)}", advice
        case "prepared":
            advice = (
                f"if its transaction manager will not finish it, run this in its database: rollback prepared {literal}"
            )
            return f"the prepared transaction {literal}", advice
        case "slot":
            advice = f"unless its standby will return, drop it: select pg_drop_replication_slot({literal})"
            return f"the unused replication slot {literal}", advice


def describe_session(session: TableLock | VacuumBlocker) -> str:
    """Name a PostgreSQL session, with the details that this role may see."""
    age = "" if session.open_us is None else f"in a transaction for {format_us(max(0, session.open_us))}"
    details = (
        session.role and f"role {session.role}",
        session.application and f"application {session.application}",
        age,
    )
    return f"session {session.pid} ({', '.join(filter(None, details))})"


def jobs_left_behind(snapshot: Snapshot) -> Problems:
    """Report jobs that are still in the project's previous database, after the project has switched to a new one."""
    if snapshot.project is None:
        return
    store = snapshot.store
    if store.insights.has_move_record() and (started_at := move_started_at(snapshot.url)):
        what = "a move to this store has not copied all finished jobs yet"
        advice = "keep the old store; if relet move has stopped, run the same command again"
        yield Problem(Kind.MOVE_UNFINISHED, "", "warning", what, advice, started_at, "/jobs")
    for file, jobs, since_at in abandoned_stores(snapshot.project, snapshot.url, snapshot.now):
        old_url = f"sqlite:///{file}"
        what = f"the other store {file} has {plural(jobs, 'unfinished job')} and no worker"
        # Suggest `relet move` only if the current database is empty, because a move needs an empty target.
        # Otherwise, suggest running a worker on the old database to finish its jobs.
        if any(store.insights.counts(1).values()):
            advice = f"pause its routines, and finish its jobs: relet worker --url {shlex.quote(old_url)}"
        else:
            advice = shlex.join(("relet", "move", old_url, store.url))
        yield Problem(Kind.OLD_STORE, file.name, "warning", what, advice, since_at, "/jobs")


def read_nodes(snapshot: Snapshot) -> ClusterHealth | None:
    """Return the recent health of the store's nodes, or None if the store has only one."""
    if not has_several_nodes(snapshot.url):
        return None
    cluster = _query_once_per_interval(snapshot.url, snapshot.now // NODE_QUERY_INTERVAL_US)
    return cluster if len(cluster.nodes) > 1 else None


@lru_cache(maxsize=1)
def _query_once_per_interval(url: str, _interval: int) -> ClusterHealth:
    """Query the health of the database nodes, at most once per time interval.

    `_interval` is the number of the current interval, and serves only as a cache key. Without the cache, an open
    dashboard would connect to every node each second.
    """
    return ClusterHealth.of(query_nodes(url))


# ── The inbox ──


INBOX_MAX_WAIT_US = MINUTE


def stalled_inbox(snapshot: Snapshot) -> Problems:
    """Report the inbox rows that have not become jobs after a minute, by task and with the likely reason."""
    for group in snapshot.store.insights.inbox(snapshot.cap):
        if snapshot.now - group.oldest_at > INBOX_MAX_WAIT_US:
            cause, advice = _explain_wait(group, snapshot)
            task = shown(group.task)
            what = f"{snapshot.count(group.rows, 'row')} of task {task} stuck in the inbox: {cause}"
            causes = (Kind.NO_WORKER, Kind.QUEUE_CLOSED.key(group.closed_queue))
            quiet = snapshot.is_recent(group.oldest_at)
            yield Problem(
                Kind.INBOX_STALLED, task, "warning", what, advice, group.oldest_at, "/workers", causes, quiet=quiet
            )


def _explain_wait(group: InboxGroup, snapshot: Snapshot) -> tuple[str, str]:
    """Return why rows that were enqueued by SQL INSERT have not become jobs, and what to do about it."""
    if any(queue.name == group.closed_queue and queue.closed_at for queue in snapshot.queues):
        return f"queue {group.closed_queue} is drained or full", "see who closed it and why: relet queues ls"
    known = {task for worker in snapshot.workers if worker.live for task in worker.tasks}
    if group.task in known:
        return (
            "the workers are behind, or cannot write the jobs",
            "look for maintenance errors in the workers' logs",
        )
    closest = next((task for task in sorted(known) if task.endswith(f".{group.task}")), None)
    if closest := closest or nearest(group.task, known):
        return "no live worker knows this task", f"if you meant {closest}, correct the column task of these rows"
    return "no live worker knows this task", "start a worker that declares it, or delete these rows"


# ── The outbox ──


_EXPLANATIONS = {
    Obstacle.UNKNOWN: (
        "no worker relays them",
        "start a worker of this app, with the current code, and look for errors in its log",
    ),
    Obstacle.QUEUE_CLOSED: ("queue {} is drained or full", "see who closed it and why: relet queues ls"),
    Obstacle.KEY_MISSING: ("a worker lacks the encryption key {}", "add that key to the workers' RELET_KEYS"),
    Obstacle.NEWER_VERSION: ("a newer version of Relet has written them (format {})", "upgrade the workers"),
    Obstacle.ERROR: ("{}", "fix this error; the workers keep trying, and nothing is lost"),
}


def stalled_outbox(snapshot: Snapshot) -> Problems:
    """Report rows that have been in an outbox for over a minute."""
    stall = min(snapshot.store.outbox_stalls() or _unreported(snapshot), key=lambda each: each.since_at, default=None)
    if stall is None:
        return
    cause, advice = _EXPLANATIONS[stall.obstacle]
    subject = f"{snapshot.count(stall.rows, 'row')} stuck in the outbox" if stall.rows else "the outbox is stuck"
    is_recent = snapshot.is_recent(stall.since_at)
    is_closed = stall.obstacle is Obstacle.QUEUE_CLOSED
    yield Problem(
        Kind.OUTBOX_STALLED,
        "",
        "warning" if is_recent or is_closed else "critical",
        f"{subject}: {cause.format(stall.detail)}",
        advice,
        stall.since_at,
        "/workers",
        (Kind.QUEUE_CLOSED.key(stall.detail) if is_closed else Kind.NO_WORKER,),
        quiet=is_recent,
    )


def _unreported(snapshot: Snapshot) -> list[OutboxStall]:
    counts = (peek(database, 0, snapshot.now - MAX_WAIT_US, snapshot.cap) for database in snapshot.databases)
    return [OutboxStall(rows, oldest_at) for rows, oldest_at in counts if rows]
