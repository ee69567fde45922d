"""Detect and store outages, which are periods in which no worker could work on a queue.

`relet.rules.monitoring.uptime` defines exactly what counts. Outages are detected by the periodic health check.

Only workers run that check, so it does not run while all workers are down. Such a period is reconstructed afterwards
from its traces: workers that stopped or let their lease expire, jobs that were left waiting, and downtimes that
surviving workers report. A starting worker runs the check before it claims jobs, because claiming would erase those
traces.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from relet.rules.monitoring.health import STALE_TURNS, HealthPause
from relet.rules.monitoring.uptime import (
    CLEAN_EXITS,
    MIN_OUTAGE_US,
    NO_HEARTBEAT,
    NO_WORKER,
    UNSERVED,
    Outage,
    ServingWorker,
    detect_outage,
    outage_change,
)
from relet.rules.webhooks import webhook
from relet.runtime.clock import DAY, MINUTE, SECOND
from relet.runtime.forksafe import cached_property
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Params, Row, Tx, now_in
from relet.store.limits.queues import oldest_by_queue
from relet.store.port.metrics import Downtime, WatchedQueue

LONG_GAP_US = 15 * SECOND
"""A gap this long between two periodic health checks means that no worker was working during it."""
MAX_CHECK_INTERVAL_US = 7 * SECOND
"""An upper bound on the time between two health checks while any worker is able to run them."""
TIME_TOLERANCE_US = 2 * SECOND
"""Two workers' timestamps may differ by this much and still refer to the same event."""
RECENT_US = 5 * MINUTE
STOP_TRACKING_US = 30 * DAY
"""Downtime is no longer tracked for a queue that has had neither workers nor jobs for this long."""


class OutageCheck(NamedTuple):
    """The times of the current health check and of the previous one."""

    now: int
    last_checked_at: int | None
    """The time of the previous health check, shifted by any jump of the clock since. None if there was no check."""
    clock_change_us: int = 0
    """How far the wall clock was moved since the previous health check, in microseconds."""

    @property
    def follows_long_gap(self) -> bool:
        """Whether the last periodic health check was so long ago that all workers must have been down."""
        return self.last_checked_at is not None and self.now - self.last_checked_at > LONG_GAP_US


def begin_check(tx: Tx, *, lock: bool = False) -> OutageCheck:
    """Read the current time and the time of the previous health check, and detect a change of the wall clock.

    Pass `lock` if the caller is going to write.
    """
    now = now_in(tx)
    rows = tx.all("health_check_lock") if lock else tx.all("done_at", what="health")
    if not rows:
        return OutageCheck(now, None)
    checked_at = int(rows[0][0])
    steady = tx.all("health_check_age")
    set_us = now - checked_at - int(steady[0][0]) if steady else 0
    return (
        OutageCheck(now, checked_at + set_us, set_us)
        if abs(set_us) > SECOND
        else OutageCheck(now, min(now, checked_at))
    )


def record_check(tx: Tx, check: OutageCheck) -> None:
    """Save the time of this periodic health check.

    Workers run the check every few seconds, so a long gap means that all of them were down or stuck. The start and end
    of the latest gap are saved too, so that a worker that was stuck can later record why.
    """
    before = check.now if check.last_checked_at is None else check.last_checked_at - check.clock_change_us
    marks = {"health": check.now, "steady": check.now}
    if check.now - before > MAX_CHECK_INTERVAL_US:
        marks |= {"quiet from": before, "quiet until": check.now}
    for what, at in marks.items():
        tx.run("health_check_set_time", what=what, at=at)
    tx.run("health_check_set_steady", at=check.now)
    tx.run("health_check_prune_boots")


def pauses_of(tx: Tx) -> dict[str, HealthPause]:
    """Return the active pause of each paused queue."""
    return {
        name: HealthPause(by or "", reason or "", resume_at, paused_at)
        for name, paused_at, by, reason, resume_at, *_ in tx.all("queue_settings", queue="")
        if paused_at is not None
    }


class _Session(NamedTuple):
    """A registered worker and the status of its lease, as read by the SQL statement `outage_workers`."""

    worker: str
    queues: str
    tasks: str
    started_at: int
    renewed_at: int
    last_turn_at: int
    lease_us: int
    verb: str
    ended_at: int | None
    end_cause: str | None
    has_valid_lease: int
    clock_change_us: int
    """How far the wall clock was moved since the worker last renewed its lease, in microseconds."""

    def adjusted_for_clock_change(self) -> _Session:
        """Return a copy of this worker's row with all times corrected for a change of the wall clock."""
        if abs(us := self.clock_change_us) < SECOND:
            return self
        return self._replace(
            started_at=self.started_at + us,
            renewed_at=self.renewed_at + us,
            last_turn_at=self.last_turn_at + us,
            ended_at=None if self.ended_at is None else self.ended_at + us,
        )


class OutageInputs:
    """The workers and the waiting jobs from which outages are detected. Each part is read once, on first use."""

    def __init__(self, tx: Tx, check: OutageCheck, *, is_starting: bool = False, is_reader: bool = False) -> None:
        """Read the workers and the waiting jobs, in order to find the queues that had no functioning worker.

        - `is_starting`: the caller is a worker that has not registered yet.
        - `is_reader`: the caller is not a worker, and cannot know whether the store accepts writes.

        With either flag, a long time without a health check is taken to mean that all workers are gone, even those
        whose leases look valid.
        """
        self._tx = tx
        self._is_reader = is_reader
        self._distrusts_leases = (is_starting or is_reader) and check.follows_long_gap
        self.check = check
        self.pauses = pauses_of(tx)

    @cached_property
    def _sessions(self) -> list[tuple[ServingWorker, bool]]:
        """The workers that are still registered, each with whether it is currently taking jobs."""
        return [self._serving_worker(row) for row in self._tx.all("outage_workers")]

    @cached_property
    def live(self) -> list[ServingWorker]:
        return [server for server, serves in self._sessions if serves]

    @cached_property
    def gone(self) -> list[ServingWorker]:
        """The workers that no longer take jobs, most recently departed first."""
        ended = [self._serving_worker(row)[0] for row in self._tx.all("outage_workers_ended")]
        gone = [*(server for server, serves in self._sessions if not serves), *ended]
        return sorted(gone, key=lambda one: -(one.left_at or 0))

    def _serving_worker(self, row: Row) -> tuple[ServingWorker, bool]:
        session = _Session(*row).adjusted_for_clock_change()
        is_trusted = not self._distrusts_leases or session.renewed_at > (self.check.last_checked_at or 0) + LONG_GAP_US
        serves = bool(session.has_valid_lease) and is_trusted and not session.verb
        left_on_request = bool(session.verb) or session.end_cause in CLEAN_EXITS
        server = ServingWorker(
            session.worker,
            json.loads(session.queues),
            frozenset(json.loads(session.tasks)),
            session.started_at,
            session.last_turn_at,
            session.renewed_at - session.last_turn_at > STALE_TURNS * session.lease_us,
            None if serves else self._left_at(session),
            left_on_request,
            "" if left_on_request else session.end_cause or "",
        )
        return server, serves

    def _left_at(self, session: _Session) -> int:
        """Estimate when a stopped or dead worker was last working.

        This is normally when the worker deregistered or last renewed its lease. The time of the latest health check is
        used instead if it is later, and this worker may have been the one that ran it.
        """
        if session.end_cause in CLEAN_EXITS and session.ended_at is not None:
            return session.ended_at
        if session.has_valid_lease:
            return self.check.now if session.verb else max(session.renewed_at, self.check.last_checked_at or 0)
        good_until = session.renewed_at + session.lease_us
        looked_at = self.check.last_checked_at or 0
        unseen = self.check.follows_long_gap and (session.ended_at is None or session.ended_at > looked_at)
        if unseen and good_until > looked_at:
            return max(session.renewed_at, looked_at)
        return (
            session.ended_at if session.ended_at is not None and session.ended_at < good_until else session.renewed_at
        )

    @cached_property
    def _tasks(self) -> Mapping[str, Collection[str]]:
        tasks = defaultdict[str, set[str]](set)
        for queue, task in self._tx.all("queues_tasks"):
            tasks[queue].add(task)
        # Relet's sender cannot run the jobs that a team has in the same queue.
        if len(tasks[webhook.QUEUE]) > 1:
            tasks[webhook.QUEUE].discard(webhook.TASK)
        return tasks

    @cached_property
    def _waiting_since(self) -> Mapping[str, int]:
        """For each queue, the time at which its oldest due job began to wait for a worker."""
        waiting_since = oldest_by_queue(self._tx)
        for queue, run_at in self._tx.all("queues_overdue"):
            waiting_since[queue] = min(run_at, waiting_since.get(queue, run_at))
        return waiting_since

    @cached_property
    def _unserved_reason(self) -> str:
        """The explanation to show when no worker takes a queue's jobs, for example that no worker is running at all."""
        if not self.check.follows_long_gap:
            return UNSERVED
        return (
            NO_HEARTBEAT
            if self._is_reader and any(not server.exited_on_request for server, _ in self._sessions)
            else NO_WORKER
        )

    def capable_workers(self, queue: str, servers: Sequence[ServingWorker]) -> list[ServingWorker]:
        """Return the workers among `servers` that could serve this queue."""
        tasks = self._tasks.get(queue, ())
        return [server for server in servers if server.can_serve(queue, tasks)]

    def _gone_since(self, open_outage: Outage | None) -> Sequence[ServingWorker]:
        """Return the workers that have stopped or died during `open_outage`, or all such workers if it is None."""
        if open_outage is None:
            return self.gone
        return list(takewhile(lambda server: (server.left_at or 0) > open_outage.began_at, self.gone))

    def evaluate(self, queue: str, open_outage: Outage | None) -> tuple[int | None, Outage | None]:
        """Return when `open_outage` has ended, and the queue's outage that has newly begun. Either may be None.

        `open_outage` is the outage that was in progress at the last check, if any.
        """
        now = self.check.now
        able = self.capable_workers(queue, self.live)
        pause = self.pauses.get(queue)
        served = any(not server.hangs for server in able)
        gone = [] if served and open_outage is None else self.capable_workers(queue, self._gone_since(open_outage))
        found = (
            None if served else detect_outage(able, gone, self._waiting_since.get(queue), now, self._unserved_reason)
        )
        back = [
            server.started_at
            for server in (*able, *gone)
            if open_outage is not None and server.started_at > open_outage.began_at
        ]
        paused = Outage(min(pause.since_at, now), None, pause.outage_reason) if pause else None
        return outage_change(open_outage, paused, found, min(back, default=None), now)


def update_outages(tx: Tx, check: OutageCheck, *, is_starting: bool = False) -> None:
    """Record which outages have begun or ended.

    Call this before `record_check`. Set `is_starting` if the caller is a worker that has not registered yet.
    """
    _apply_clock_change(tx, check)
    inputs = OutageInputs(tx, check, is_starting=is_starting)
    watched = {queue for queue, _ in tx.all("watched_all")}
    open_outages = {queue: Outage(*outage) for queue, *outage in tx.all("outages_open")}
    recently_active = {queue for (queue,) in tx.all("queues_recently_active", since_at=check.now - RECENT_US)}
    tx.many("watch_begin", [{"queue": queue} for queue in sorted(recently_active - watched)])
    beginning: list[Params] = []
    for queue in sorted(recently_active | watched):
        open_outage = open_outages.get(queue)
        ended_at, begun = inputs.evaluate(queue, open_outage)
        if open_outage is not None and ended_at is not None:
            if _is_worth_storing(open_outage, ended_at):
                tx.run("outage_end", queue=queue, at=ended_at)
            else:
                tx.run("outage_drop", queue=queue, at=open_outage.began_at)
        if begun is not None and not (is_starting and begun.began_at >= check.now):
            beginning.append({"queue": queue, "at": begun.began_at, "because": begun.because})
        elif (
            open_outage
            and ended_at is None
            and queue not in recently_active
            and check.now - open_outage.began_at > STOP_TRACKING_US
        ):
            tx.run("watch_end", queue=queue)
            tx.run("outages_forget", queue=queue)
    tx.many("outage_begin", beginning)


def _apply_clock_change(tx: Tx, check: OutageCheck) -> None:
    """Shift the stored times after the wall clock was changed, so that ongoing downtimes keep their true duration."""
    if check.clock_change_us:
        tx.run("outages_move", set_us=check.clock_change_us, now_at=check.now)
        tx.run("watch_move", set_us=check.clock_change_us, now_at=check.now)
        for what in ("health", "steady"):
            tx.run("health_check_set_time", what=what, at=check.last_checked_at)


def _is_worth_storing(outage: Outage, ended_at: int) -> bool:
    """Return whether an ended outage was a planned pause, or had waiting jobs and lasted at least `MIN_OUTAGE_US`."""
    return outage.planned or (outage.is_downtime and ended_at - outage.began_at >= MIN_OUTAGE_US)


class OutageMethods(StoreMethods):
    """The store method with which a worker records when and why it was unable to run jobs."""

    def record_downtime(self, worker: str, downtimes: Sequence[Downtime]) -> None:
        """Record when this worker was alive but unable to run jobs, so that reports can explain why a queue stalled.

        Such a period counts as a queue's downtime if this was the queue's only worker, or if all workers were down at
        once.
        """
        with self._db.write() as tx:
            check = begin_check(tx, lock=True)
            inputs = OutageInputs(tx, check)
            gaps = _recent_gaps(tx, check.now)
            for downtime in downtimes:
                began = check.now - downtime.began_us
                ended = check.now - downtime.ended_us
                all_down = any(
                    since - TIME_TOLERANCE_US <= began and ended <= until + TIME_TOLERANCE_US for since, until in gaps
                )
                known = outages_by_queue(tx, began)
                for queue, _ in tx.all("watched_all"):
                    overlapping = [row for row in known.get(queue, ()) if row.began_at < ended]
                    if _downtime_explains_outage(inputs, queue, worker, began, ended, overlapping, all_down=all_down):
                        for row in overlapping:
                            tx.run("outage_drop", queue=queue, at=row.began_at)
                        tx.run("outage_put", queue=queue, at=began, ended_at=ended, because=downtime.because)


def _recent_gaps(tx: Tx, now: int) -> list[tuple[int, int]]:
    """Return the most recent long gaps between health checks, as (start, end)."""
    marks = {what: int(at) for what, at in tx.all("health_check_times")}
    gaps = [(marks.get("health", now), now), (marks.get("quiet from", 0), marks.get("quiet until", 0))]
    return [(since, until) for since, until in gaps if until - since > MAX_CHECK_INTERVAL_US]


def _downtime_explains_outage(
    inputs: OutageInputs,
    queue: str,
    worker: str,
    began: int,
    ended: int,
    overlapping: Sequence[Outage],
    *,
    all_down: bool,
) -> bool:
    """Return whether this queue had an outage because one worker was down from `began` to `ended`.

    If no outage is recorded for that period yet, the answer is True if the queue had no other worker, or if all workers
    were down (`all_down`).

    Otherwise the new outage would replace the recorded ones (`overlapping`). The answer is then True only if the worker
    serves this queue and the times roughly match.
    """
    now = inputs.check.now
    others = [server for server in inputs.capable_workers(queue, inputs.live) if server.worker != worker]
    serves_queue = any(
        server.worker == worker for server in inputs.capable_workers(queue, (*inputs.live, *inputs.gone))
    )
    if overlapping:
        same = all(
            row.is_downtime and row.began_at > began - LONG_GAP_US and (row.ended_at or now) < ended + LONG_GAP_US
            for row in overlapping
        )
        return serves_queue and same
    return all_down or (serves_queue and not any(server.started_at <= began and not server.hangs for server in others))


def outages_by_queue(tx: Tx, since_at: int) -> dict[str, list[Outage]]:
    """Return, by queue, the periods in which no worker could serve it. Periods that ended by `since_at` are left out."""
    by_queue: dict[str, list[Outage]] = {}
    for queue, *outage in tx.all("outages_since", since_at=since_at):
        by_queue.setdefault(queue, []).append(Outage(*outage))
    return by_queue


class OutageReading(StoreMethods):
    """The store method that reads, for each monitored queue, the periods in which no worker could serve it."""

    def watched_queues(self, since_at: int) -> tuple[int, list[WatchedQueue]]:
        """Return the store's time, and each queue's outages that were not over before `since_at`, oldest first."""
        with self._db.read() as tx:
            check = begin_check(tx)
            inputs = OutageInputs(tx, check, is_reader=True)
            by_queue = outages_by_queue(tx, since_at)
            watched = [
                WatchedQueue(
                    queue,
                    at + check.clock_change_us if at > check.now else at,
                    _current_outages(inputs, queue, by_queue.get(queue, [])),
                )
                for queue, at in tx.all("watched_all")
            ]
        return check.now, watched


def _current_outages(inputs: OutageInputs, queue: str, known: list[Outage]) -> tuple[Outage, ...]:
    """Return a queue's outages: those `known` from the last health check, updated with any end or start since then."""
    known = [_shifted(outage, inputs.check) for outage in known]
    open_outage = known[-1] if known and known[-1].ended_at is None else None
    ended_at, begun = inputs.evaluate(queue, open_outage)
    if open_outage is not None and ended_at is not None:
        known = [
            *known[:-1],
            *([open_outage._replace(ended_at=ended_at)] if _is_worth_storing(open_outage, ended_at) else []),
        ]
    if begun is not None:
        last_end = max((outage.ended_at or 0 for outage in known), default=0)
        known = [*known, begun._replace(began_at=max(begun.began_at, last_end))]
    return tuple(known)


def _shifted(outage: Outage, check: OutageCheck) -> Outage:
    """Return a queue's downtime period with its times corrected for a recent change of the wall clock.

    The stored times are not corrected until the next health check, in `_apply_clock_change`.
    """
    began_at, ended_at, because = outage
    if ended_at is None:
        return Outage(began_at + check.clock_change_us, None, because)
    return (
        Outage(began_at + check.clock_change_us, ended_at + check.clock_change_us, because)
        if ended_at > check.now
        else outage
    )
