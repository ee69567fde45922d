"""Detect the periods (outages) in which no worker can process a queue, and compute its uptime and error budget.

An outage counts as downtime only if users would notice it: a worker has died or hangs, or a job is waiting. Two kinds
of outage do not count:

- The workers shut down on request, and no jobs are waiting.
- An operator paused the queue and gave a reason or an end time.

This module does no I/O.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from relet.errors import UsageError
from relet.job.stored_texts import IDLE, PAUSED, UNEXPLAINED
from relet.rules.monitoring.run_conditions import serves
from relet.runtime.clock import SECOND

OBJECTIVE = 99.9
"""The default uptime objective, as a percentage of the time."""

CLEAN_EXITS = ("drained", "stopped")
"""The reasons for a worker's exit that count as a clean shutdown."""

NO_WORKER = "no worker was running"
NO_HEARTBEAT = "no worker is reporting: none is running, or none can write to the store"
UNSERVED = "no worker serves this queue"

MIN_OUTAGE_US = 15 * SECOND
"""A queue may be without a worker for this long, for example during a restart, before that counts as an outage."""


def display_reason(stored: str) -> str:
    """Reword an outage's stored reason for display. The stored text itself cannot change, because code compares it."""
    return f"{stored.removesuffix(UNEXPLAINED)}, no reason given" if stored.endswith(UNEXPLAINED) else stored


class Outage(NamedTuple):
    """A period during which a queue was not being processed."""

    began_at: int
    ended_at: int | None
    """The end time, or None if the outage is ongoing."""
    because: str

    @property
    def paused(self) -> bool:
        """Whether the outage was caused by pausing the queue."""
        return self.because.startswith(PAUSED)

    @property
    def planned(self) -> bool:
        """Whether the queue was stopped on purpose, by a pause that had a reason or an end time."""
        return self.paused and not self.because.endswith(UNEXPLAINED)

    @property
    def idle(self) -> bool:
        """Whether no jobs were waiting while the queue had no worker, so that nothing was delayed."""
        return self.because == IDLE

    @property
    def is_downtime(self) -> bool:
        """Whether the outage counts as downtime: it was not planned, and jobs were waiting."""
        return not (self.planned or self.idle)


class Uptime(NamedTuple):
    """The uptime over a period that ends now. Times are in microseconds."""

    known_us: int
    """The part of the reported period for which Relet has monitoring data, and so knows whether the queue was down."""
    down_us: int
    left_us: int
    """The downtime that the uptime objective still allows in this period.

    It is negative if the objective was missed.
    """
    since_at: int
    """The time at which the period began, or at which outage monitoring began if that is later."""
    paused_us: int
    """The time for which the queue was in a planned pause, which does not count as downtime.

    A pause is planned if the operator gave a reason or an end time.
    """

    @property
    def part(self) -> float | None:
        """The uptime as a fraction of the monitored time, from 0 to 1, or None if no time was monitored."""
        return 1 - self.down_us / self.known_us if self.known_us else None


def uptime_of(outages: Iterable[Outage], since_at: int, now: int, span_us: int, objective: float = OBJECTIVE) -> Uptime:
    """Compute the uptime over the last `span_us`, given the periods in which queues were not processed.

    `since_at` is the time at which monitoring began. If `outages` covers several queues, a moment counts as downtime if
    any of the queues was down. Raises UsageError if `objective` is not a valid percentage.
    """
    if not 0 < objective < 100:
        raise UsageError(f"An uptime objective is a percentage between 0 and 100, such as 99.9, not {objective:g}.")
    began = min(now, max(since_at, now - span_us))
    outages = tuple(outages)
    down = _covered_us((outage for outage in outages if outage.is_downtime), began, now)
    paused = _covered_us((outage for outage in outages if outage.planned), began, now)
    allowed = round(span_us * (100 - objective) / 100)
    return Uptime(now - began, down, allowed - down, began, paused)


def _covered_us(outages: Iterable[Outage], began: int, now: int) -> int:
    """Return how much of the time from `began` to `now` the outages cover, counting overlaps once."""
    covered = 0
    until = began
    for outage in sorted(outages, key=lambda outage: outage.began_at):
        end = now if outage.ended_at is None else min(outage.ended_at, now)
        covered += max(0, end - max(outage.began_at, until))
        until = max(until, end)
    return covered


class ServingWorker(NamedTuple):
    """A running or exited worker, with the facts needed to decide whether its queues are being processed."""

    worker: str
    queues: Collection[str]
    tasks: frozenset[str]
    started_at: int
    seen_to_at: int = 0
    """The last time at which the worker saved job results, claimed jobs, or polled for jobs."""
    hangs: bool = False
    left_at: int | None = None
    """The time at which the worker exited, or None if it is still running."""
    exited_on_request: bool = False
    """Whether the worker has shut down on request, or is about to."""
    cause: str = ""
    """The reason why the worker exited, if known."""

    def can_serve(self, queue: str, tasks: Collection[str]) -> bool:
        """Return whether the worker can run jobs from this queue.

        `tasks` are the names of the tasks that use the queue. A worker that has none of these tasks registered is
        assumed to belong to another app, and does not count.
        """
        return serves(self.queues, queue) and (not tasks or not self.tasks.isdisjoint(tasks))


def detect_outage(
    live: Sequence[ServingWorker], gone: Sequence[ServingWorker], wanted_at: int | None, now: int, because: str
) -> Outage | None:
    """Return an `Outage` if no worker is currently processing a queue, or None if the queue has a functioning worker.

    `live` and `gone` are the queue's running workers and its exited workers. `wanted_at` is the time since which a job
    has been waiting in the queue, or None if no job is waiting.
    """
    if live:
        last = max(live, key=lambda worker: (not worker.hangs, worker.seen_to_at))
        hung_reason = f"worker {last.worker} is running but not claiming jobs"
        return Outage(min(last.seen_to_at, now), None, hung_reason) if last.hangs else None
    last = max(gone, key=lambda worker: worker.left_at or 0, default=None)
    left_at = now if last is None or last.left_at is None else min(last.left_at, now)
    if last is not None and not last.exited_on_request:
        reason = f"{because}; the last one was {last.worker}: {last.cause}" if last.cause else because
        return Outage(left_at, None, reason)
    if wanted_at is None:
        return Outage(left_at, None, IDLE)
    return Outage(min(wanted_at, now) if last is None else min(max(left_at, wanted_at), now), None, because)


class OutageChange(NamedTuple):
    """A change in a queue's outage status: an outage ended, a new one began, or both."""

    ended_at: int | None = None
    """The time at which the previously ongoing outage ended, or None if no outage ended."""
    begun: Outage | None = None


def outage_change(
    open_outage: Outage | None, pause: Outage | None, detected: Outage | None, back_at: int | None, now: int
) -> OutageChange:
    """Compare a queue's recorded outage with its current state, and decide whether an outage has ended or begun.

    One outage can end as another begins, for example when a pause ends but no worker is running.

    - `open_outage`: the outage that was ongoing at the last check, or None.
    - `pause`: the outage to record if the queue is paused now, or None.
    - `detected`: the outage to record if the queue has no functioning worker now, or None.
    - `back_at`: when the first worker for this queue started after `open_outage` began, or None if none has.
    """
    if open_outage is None:
        return OutageChange(None, pause or detected)
    if open_outage.is_downtime and detected is not None and back_at is None:
        # The outage continues while the queue has no functioning worker, even if the queue has since been paused.
        return OutageChange()
    new = pause or detected
    if new is None:
        return OutageChange(now if back_at is None or open_outage.paused else back_at)
    if (
        (open_outage.paused and open_outage.because == new.because)
        or (open_outage.planned and new.planned)
        or (open_outage.idle and new.idle)
    ):
        return OutageChange()
    at = (
        now
        if open_outage.paused
        else max(open_outage.began_at, (back_at if open_outage.is_downtime else None) or new.began_at)
    )
    return OutageChange(at, new._replace(began_at=max(at, new.began_at)))
