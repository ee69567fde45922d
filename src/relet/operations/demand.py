"""Estimate how many workers the backlog needs, for `relet up`, external autoscalers and `relet scale-hint`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from math import ceil

import msgspec
from msgspec.structs import replace

from relet.records.health import ScaleHint
from relet.records.workers import WorkerInfo
from relet.rules.monitoring import run_conditions
from relet.rules.schedules.schedule import Schedule, ScheduleKind
from relet.rules.webhooks import webhook
from relet.runtime.clock import MINUTE, SECOND
from relet.store.port.metrics import RunStatsTotal
from relet.store.port.rows import QueueRow
from relet.store.port.store import Store

WITHIN_US = 30 * SECOND
"""The default target for the longest time that a ready job should wait."""
MARGIN = 0.1
"""The tolerance that keeps autoscaling from flapping, as a fraction of one worker process.

For example, 3 processes are treated as enough for a load that needs 3.05. The same tolerance delays scaling down. If a
job has already waited too long, scaling up ignores the tolerance.
"""
RUN_TIME_WINDOW_US = 5 * MINUTE
"""The recent period over which the mean run time is calculated."""
DEFAULT_SLOTS = 10
"""The number of slots to assume for a worker if no worker is running. It equals the default of the setting `slots`."""


class Load(msgspec.Struct, frozen=True):
    """The backlog and the running jobs of a set of queues."""

    ready: int
    """The number of jobs that could start now if a worker had free capacity."""
    running: int
    run_us: int
    """The mean duration of a run, or 0 if it is not known yet."""
    oldest_us: int
    """The time for which the oldest ready job has been waiting."""
    has_due_work: bool = False
    """Whether a delayed job, a schedule or a flow is due. Only a worker can make such work ready."""

    def processes(self, slots: int, current: int, within_us: int = WITHIN_US) -> int:
        """Return the number of worker processes needed to start all ready jobs within `within_us`.

        Each process runs `slots` jobs at once. `current` is the present number of processes. It is returned unchanged
        if the needed number differs from it by less than `MARGIN`.
        """
        if not (self.ready or self.running):
            return int(self.has_due_work)
        share = min(1.0, self.run_us / within_us) if self.run_us and within_us else 1.0
        late = bool(self.ready) and self.oldest_us > within_us
        wanted = (self.running + max(self.ready * share, late)) / slots
        more = max(1, ceil(wanted if late else wanted - MARGIN))
        return more if more > current else min(ceil(wanted + MARGIN), current)


class DemandSnapshot(msgspec.Struct, frozen=True):
    """A snapshot of all queues and live workers, from which the demand for workers is calculated."""

    now: int
    queues: list[QueueRow]
    runs: list[RunStatsTotal]
    workers: list[WorkerInfo]
    due_queues: Collection[str] = ()

    @classmethod
    def of(cls, store: Store, routines: Collection[Schedule] = ()) -> DemandSnapshot:
        """Read the queues, live workers and recent run statistics from the store, in a few queries of limited size.

        `routines` are those in this process's code. If a deploy has added or changed one, a worker must store it.
        """
        insights = store.insights
        now = store.now()
        workers = [WorkerInfo.of(row) for row in insights.sessions() if not row.sends_only]
        live = [worker for worker in workers if worker.state == "live"]
        runs = [run for run in insights.run_stats_totals(now - RUN_TIME_WINDOW_US) if run.task != webhook.TASK]
        due_queues = insights.due_queues()
        if routines and not live:
            stored = {_timing(row.definition) for row in insights.schedules(ScheduleKind.ROUTINE)}
            due_queues |= {routine.queue for routine in routines if _timing(routine) not in stored}
        return cls(now, insights.queues(), runs, live, due_queues)

    def load(self, queues: Collection[str] = ()) -> Load:
        """Return the load of these queues, by default of all queues.

        Jobs held back by a pause or a limit do not count, because more workers would not help them.
        """
        rows = [row for row in self.queues if run_conditions.serves(queues, row.name)]
        startable = [row for row in rows if row.startable]
        oldest = min((row.oldest_ready_at or self.now for row in startable), default=self.now)
        runs = (run for run in self.runs if run_conditions.serves(queues, run.queue))
        ready = sum(row.startable for row in startable)
        running = sum(row.running for row in rows)
        if any(worker.held > worker.slots for worker in self.workers):  # The jobs of a chunk share one slot.
            serving = [worker for worker in self.workers if _queues_overlap(queues, worker.queues)]
            running = min(running, sum(min(worker.held, worker.slots) for worker in serving))
        blocked = {row.name for row in rows if not row._replace(ready=1).startable}
        has_due_work = any(run_conditions.serves(queues, name) and name not in blocked for name in self.due_queues)
        return Load(ready, running, _mean_us(runs), max(0, self.now - oldest), has_due_work)

    def hint(self, queue: str = "", within_us: int = WITHIN_US, slots: int = 0) -> ScaleHint:
        """Return the number of workers needed for one queue, or for all queues together.

        `slots` is the number of jobs that each worker runs at once, by default the mean of the current workers.
        """
        load = self.load([queue] if queue else ())
        serving = [worker for worker in self.workers if not queue or worker.serves(queue)]
        slots_per_worker = slots or (
            sum(worker.slots for worker in serving) // len(serving) if serving else DEFAULT_SLOTS
        )
        return ScaleHint(
            queue=queue or None,
            wanted=load.processes(slots_per_worker, len(serving), within_us),
            workers=len(serving),
            slots=slots_per_worker,
            ready=load.ready,
            running=load.running,
            oldest_seconds=load.oldest_us / SECOND,
            run_seconds=load.run_us / SECOND,
            has_due_work=load.has_due_work,
        )

    def hints(self) -> Iterator[ScaleHint]:
        """Yield an estimate of the workers needed for each queue. The running time is linear in the number of queues."""
        runs: dict[str, list[RunStatsTotal]] = {}
        for run in self.runs:
            runs.setdefault(run.queue, []).append(run)
        rows = {name: QueueRow(name) for name in self.due_queues} | {row.name: row for row in self.queues}
        for name, row in sorted(rows.items()):
            due = [name] if name in self.due_queues else []
            yield replace(self, queues=[row], runs=runs.get(name, []), due_queues=due).hint(name)

    def group_size(self, queues: Collection[str], slots: int, workers: int, within_us: int) -> int:
        """Return how many processes an autoscaled group of workers should have. `workers` is its current size.

        If other workers serve the same queues, the group keeps its current share. For example, a group with 2 of the 4
        current workers provides half of the processes that are needed.
        """
        peers = [worker for worker in self.workers if _queues_overlap(queues, worker.queues)]
        wanted = self.load(queues).processes(slots, len(peers), within_us)
        return ceil(wanted * workers / max(workers, len(peers)))


def _timing(routine: Schedule) -> tuple[object, ...]:
    """Return the part of a routine that decides when, and for which queue, it needs a worker."""
    rule = routine.rule and replace(routine.rule, anchor_at=0)  # The store gives an interval its anchor.
    return routine.name, routine.queue, routine.mode, rule, routine.enabled


def _queues_overlap(ours: Collection[str], theirs: Collection[str]) -> bool:
    """Return whether two sets of queues overlap, so that their workers compete for the same jobs."""
    return any(run_conditions.serves(ours, queue) for queue in theirs or ["*"]) or any(
        run_conditions.serves(theirs, queue) for queue in ours or ["*"]
    )


def _mean_us(runs: Iterable[RunStatsTotal]) -> int:
    times = [run.figure.run for run in runs]
    count = sum(histogram.count for histogram in times)
    return sum(histogram.total_us for histogram in times) // count if count else 0
