"""Read which jobs are due but held back, by queue and cause.

Such a job is in one of three states. It is `waiting` for a limit or an order key, `scheduled` if a worker has postponed
it for a circuit breaker or a customer, and `ready` if workers do not claim it. Two indexes cover the first two states, so
a few urgent jobs are found behind a million others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from relet.rules.limits.breaker import TASK, queue_breaker, task_breaker
from relet.rules.limits.customer import HOLD
from relet.rules.limits.limits import BLOCK
from relet.store.db.db_connection import Tx
from relet.store.port.page import ANY_TEXT
from relet.store.port.rows import HeldBy, HeldRow, QueueRow

MAX_READY_EXAMINED = 10_000
"""How many of a queue's ready jobs are searched for the tasks whose breaker is open."""


def with_held_jobs(tx: Tx, queues: Iterable[QueueRow], cap: int, only: str = ANY_TEXT) -> list[QueueRow]:
    """Add the held jobs to these queues, which are all queues or the one named `only`.

    The waiting and the scheduled jobs of `queues` come from samples of the whole store, which one queue can fill. So this
    also adds the queues that those samples have missed, and corrects their counts.
    """
    unready = _held_unready(tx, cap, only)
    open_breakers = {name for name, *_ in tx.all("breaker_tripped")}
    by_name = {name: QueueRow(name) for name in unready} | {queue.name: queue for queue in queues}
    result: list[QueueRow] = []
    for name, queue in sorted(by_name.items()):
        rows = unready.get(name, [])
        postponed = sum(row.jobs for row in rows if row.cause in ("breaker", "customer"))
        waiting = sum(row.jobs for row in rows) - postponed
        result.append(
            queue._replace(
                waiting=max(queue.waiting, min(waiting, cap)),
                scheduled=max(queue.scheduled, min(postponed, cap)),
                held=_by_cause([*rows, *_held_ready(tx, queue, open_breakers, cap)], cap),
            )
        )
    return result


def _held_unready(tx: Tx, cap: int, only: str) -> dict[str, list[HeldRow]]:
    """Return, by queue, the held jobs that are not ready."""
    held: dict[str, list[HeldRow]] = defaultdict(list)
    for queue, limit, key, task, since, jobs, paused in tx.all("held_waiting", queue=only, cap=cap):
        cause = _cause_of_wait(limit, key)
        held[queue].append(HeldRow(cause, limit if cause.endswith("limit") else "", jobs, since, task, bool(paused)))
    for queue, name, task, since, jobs in tx.all("held_postponed", queue=only, cap=cap):
        is_customer = name.startswith(HOLD)
        held[queue].append(
            HeldRow("customer" if is_customer else "breaker", "" if is_customer else name, jobs, since, task)
        )
    return held


def _cause_of_wait(limit: str | None, key: str | None) -> HeldBy:
    if limit is None:
        return "order_key"
    if limit.startswith(BLOCK):
        return "schedule"
    return "keyed_limit" if key else "shared_limit"


def _held_ready(tx: Tx, queue: QueueRow, open_breakers: Collection[str], cap: int) -> Iterator[HeldRow]:
    """Yield a queue's ready jobs that workers do not claim. Each is counted for only one cause."""
    if (since := queue.oldest_ready_at) is None:
        return
    if queue.paused_at is not None:
        yield HeldRow("queue_pause", "", queue.ready, max(since, queue.paused_at))
    elif queue_breaker(queue.name) in open_breakers:
        yield HeldRow("breaker", queue_breaker(queue.name), queue.ready, since)
    elif queue.limit and queue.startable < queue.ready and (queue.limit.full or queue.limit.running):
        yield HeldRow("queue_limit", "", cap if queue.ready >= cap else queue.ready - queue.startable, since)
    elif any(name.startswith(TASK) for name in open_breakers):
        examined = min(cap, MAX_READY_EXAMINED)
        for task, ready_at, jobs in tx.all("held_ready_tasks", queue=queue.name, cap=examined):
            if task_breaker(task) in open_breakers:
                yield HeldRow("breaker", task_breaker(task), jobs, ready_at, task)


def _by_cause(rows: Iterable[HeldRow], cap: int) -> tuple[HeldRow, ...]:
    """Combine the rows that have the same cause and name, such as those of several customers."""
    merged: dict[tuple[str, str], HeldRow] = {}
    for row in sorted(rows, key=lambda row: (row.since, row.cause, row.name)):
        oldest = merged.get((row.cause, row.name), row._replace(jobs=0))
        merged[row.cause, row.name] = oldest._replace(jobs=min(cap, oldest.jobs + row.jobs))
    return tuple(merged.values())
