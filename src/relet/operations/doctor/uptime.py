"""For how much of the time each queue had a worker that could work."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

from relet.job.moment import from_at
from relet.job.uptime import OBJECTIVE, Outage, uptime_of
from relet.records.uptime import QueueUptime, Span, Spans, Uptimes
from relet.runtime.clock import DAY
from relet.store.port.metrics import WatchedQueue
from relet.store.port.store import Store


def uptimes(store: Store, objective: float = OBJECTIVE) -> Uptimes:
    """`objective`: percent of the time. Raises UsageError if it is none."""
    now, queues = store.insights.watched_queues(store.now() - 30 * DAY)
    outages = chain.from_iterable(queue.outages for queue in queues)
    since_at = min((queue.since_at for queue in queues), default=None)
    together = None if since_at is None else Spans(*_spans(tuple(outages), since_at, now, objective))
    return Uptimes(together, [_of(queue, now, objective) for queue in queues], objective)


def _spans(outages: Sequence[Outage], since_at: int, now: int, objective: float) -> Iterable[Span]:
    return (Span.of(uptime_of(outages, since_at, now, days * DAY, objective)) for days in (1, 7, 30))


def _of(queue: WatchedQueue, now: int, objective: float) -> QueueUptime:
    told = [one for one in queue.outages if one.felt or one.ended_at is None]
    last = told[-1] if told else None
    served = last is None or last.ended_at is not None
    return QueueUptime(
        queue.name,
        served,
        last.because if last else "",
        from_at(last.began_at) if last else None,
        *_spans(queue.outages, queue.since_at, now, objective),
        down=not served and last is not None and last.felt,
    )
