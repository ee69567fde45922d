"""Read queues for display: their settings, their job counts up to a cap, their oldest ready job and their held jobs.

A held job is due, but held back in one of three states. It is `waiting` for a limit or an order key, `scheduled` if a
worker has postponed it for a circuit breaker or a customer, and `ready` if workers do not claim it. Two indexes cover
the first two states, so a few urgent jobs are found behind a million others.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator

from relet.job.state import State
from relet.rules.limits.breaker import TASK, queue_breaker, task_breaker
from relet.rules.limits.customer import HOLD
from relet.rules.limits.limits import BLOCK
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.limits.queue_limits import limits_in
from relet.store.port.page import ANY_TEXT, MAX_PAGE_SIZE
from relet.store.port.rows import HeldBy, HeldRow, QueueRow, ShareRow

# ── Settings and counts ──


class QueueReading(StoreMethods):
    """The store methods that read queues and their job counts.

    Jobs are counted only up to `cap`, so a count equal to `cap` means "at least this many".
    """

    def queues(self, cap: int = 100_000) -> list[QueueRow]:
        """Return every queue that has jobs or is paused, closed or limited, by name.

        `dead` counts unresolved dead letters, and `held` describes the jobs that are due but held back.
        """
        with self._db.read() as tx:
            return with_held_jobs(tx, all_queues(tx, cap), cap)

    def queue(self, name: str, cap: int = 100_000) -> QueueRow:
        """Return one queue with its job counts. A queue that was never used is returned as empty."""
        with self._db.read() as tx:
            return next(iter(with_held_jobs(tx, all_queues(tx, cap, name), cap, name)), QueueRow(name))

    def shares(self, queue: str, cap: int = 100_000) -> list[ShareRow]:
        """Return up to 500 tenants of a queue, sorted by their number of ready jobs, highest first."""
        rows = self._read_rows("share_rows", queue=queue, cap=cap, limit=MAX_PAGE_SIZE)
        return [ShareRow(tenant, int(weight), int(ready), oldest) for tenant, weight, ready, oldest in rows]

    def counts(self, cap: int = 100_000) -> dict[State, int]:
        """Count the jobs in each state, up to a maximum of `cap` per state.

        Succeeded and cancelled jobs share one maximum: only the newest `cap` finished jobs are counted.
        """
        with self._db.read() as tx:
            return count_states(tx, cap)


def count_states(tx: Tx, cap: int) -> dict[State, int]:
    """Count the jobs in each state, as `QueueReading.counts` does."""
    states = State.WAITING, State.SCHEDULED, State.READY, State.RUNNING, State.DEAD, State.SUCCEEDED, State.CANCELLED
    counts = *tx.all("count_pointers", cap=cap)[0], *tx.all("count_finished", cap=cap)[0]
    by_state = dict(zip(states, counts, strict=True))
    return {state: int(by_state[state]) for state in State}


def oldest_ready(tx: Tx) -> int | None:
    """Return the time at which the longest-waiting ready job of any queue became ready, or None if no job is ready."""
    return min(oldest_by_queue(tx).values(), default=None)


def oldest_by_queue(tx: Tx) -> dict[str, int]:
    """Return, for each queue with ready jobs, the time at which its longest-waiting job became ready."""
    return _oldest_per_queue(tx.all("queue_lanes", queue=ANY_TEXT, cap=0))


def settings_of(tx: Tx, queue: str) -> QueueRow:
    """Return a queue with its settings and limit, but without job counts."""
    settings = _read_settings(tx, queue).get(queue, QueueRow(queue))
    return settings._replace(limit=limits_in(tx, queue).get(queue))


def all_queues(tx: Tx, cap: int, only: str = ANY_TEXT) -> list[QueueRow]:
    """Return all known queues sorted by name, or only the queue named `only` if it is known."""
    settings = _read_settings(tx, only)
    limits = limits_in(tx, only)
    lanes = tx.all("queue_lanes", queue=only, cap=cap)
    ready = _sum_by_queue(lanes)
    oldest = _oldest_per_queue(lanes)
    waiting = _count_waiting(tx, cap)
    scheduled, running, dead = (
        _sum_by_queue(tx.all(f"queue_{table}", cap=cap)) for table in ("scheduled", "running", "dead")
    )
    return [
        settings.get(name, QueueRow(name))._replace(
            ready=min(ready[name], cap),
            running=running[name],
            scheduled=scheduled[name],
            dead=dead[name],
            oldest_ready_at=oldest.get(name),
            limit=limits.get(name),
            waiting=waiting[name],
        )
        for name in sorted({*settings, *limits, *ready, *waiting, *scheduled, *running, *dead})
        if only in (ANY_TEXT, name)
    ]


def _count_waiting(tx: Tx, cap: int) -> Counter[str]:
    """Count the waiting jobs of each queue, stopping at a total of `cap` jobs.

    Undo jobs that only wait in case their flow fails are not counted. They are counted if the cap was reached, however,
    because the caller needs a total of `cap` to recognize that there are more jobs.
    """
    rows = tx.all("queue_waiting", cap=cap)
    waiting = _sum_by_queue(rows)
    if waiting.total() < cap:
        waiting.subtract({queue: int(undos) for queue, _, undos in rows})
    return waiting


def _read_settings(tx: Tx, queue: str) -> dict[str, QueueRow]:
    return {row[0]: _with_settings(row) for row in tx.all("queue_settings", queue=queue)}


def _with_settings(row: Row) -> QueueRow:
    settings = QueueRow(*row)
    return (
        settings._replace(paused_by=None, pause_reason=None, resume_at=None) if settings.paused_at is None else settings
    )


def _sum_by_queue(rows: Iterable[Row]) -> Counter[str]:
    total: Counter[str] = Counter()
    for queue, count, *_ in rows:
        total[queue] += int(count)
    return total


def _oldest_per_queue(lanes: Iterable[Row]) -> dict[str, int]:
    oldest: dict[str, int] = {}
    for queue, _, *heads in lanes:
        for ready_at in heads:
            if ready_at is not None:
                oldest[queue] = min(ready_at, oldest.get(queue, ready_at))
    return oldest


# ── Held jobs ──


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
