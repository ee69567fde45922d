"""Detect jobs and events that are stuck in the outbox of the application's database.

Workers report the rows that they cannot relay. Rows that no worker has seen are found only if this process has loaded
the app, which alone knows that database.
"""

from __future__ import annotations

from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.store.external_tx.outbox import peek
from relet.store.port.outbox import MAX_WAIT_US, Obstacle, OutboxStall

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
