"""End the jobs that have expired or passed their deadline, if no claim would reach them soon.

A worker learns of a backlog behind a limit when it claims a late job from it. No claim reveals the jobs that no worker
may take, so it polls for those.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from relet.job.job import Claim, Flag, Options
from relet.job.lateness import LATE_BATCH, LATE_ENDS, StartLimits
from relet.job.outcome import Outcome
from relet.job.settlement import Settle
from relet.maintain.protocol import BATCH_PAUSE_US, NotifyWork
from relet.runtime.clock import FAR_PAST, HOUR, MS, SECOND, Clock
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store
from relet.store.port.values import Backlog, LanePosition

SEARCH_PAGE = 2_000
"""How many jobs of a lane are read at a time, in search of late jobs that no worker may take."""

OVERTAKE_EVERY_US = SECOND // 2
"""How often the fresh jobs of a backlog are searched, which reads all of its late jobs."""


def backlogs_behind(claim: Claim, options: Options, outcome: Outcome) -> list[Backlog]:
    """If this job was too late to start, return the backlogs in which its limits may hold up more late jobs."""
    if outcome.started or outcome.ended not in LATE_ENDS:
        return []
    in_queue = [Backlog(claim.queue, claim.rank)] if claim.flags & Flag.COUNTED else []
    return in_queue + [Backlog(limit_name=name, key=key) for name, key, _ in options.gates]


class EndLateJobs(msgspec.Struct):
    """End the late jobs at the front of each reported backlog, one batch in each run."""

    name = "end late jobs"
    every_us = HOUR

    backlogs: dict[Backlog, None]
    """Other threads add to this, and then expedite this task."""
    tasks: Mapping[str, StartLimits]
    session: Callable[[], bytes | None]
    report: Callable[[Sequence[Settle]], None]
    """Receives the saved outcomes."""
    notify_work: NotifyWork
    clock: Clock
    _overtake_at: int = FAR_PAST

    def run(self, store: Store) -> int | None:
        session_id = self.session()
        if session_id is None or not self.backlogs:
            return None
        backlog = list(self.backlogs)[0]  # noqa: RUF015  an iterator fails if another thread adds a backlog
        now = self.clock.steady()
        overtake = now >= self._overtake_at
        ended = store.end_late_jobs(session_id, backlog, self.tasks, LATE_BATCH, overtake=overtake)
        del self.backlogs[backlog]
        if ended.has_more or store.isolation.has_skipped_items:
            self.backlogs[backlog] = None
            self._overtake_at = now + OVERTAKE_EVERY_US if overtake else self._overtake_at
        if ended.settles:
            self.report(ended.settles)
            self.notify_work(again=True)
        if not self.backlogs:
            return None
        if ended.has_more:
            return BATCH_PAUSE_US
        return SECOND if store.isolation.has_skipped_items else MS


class EndStuckJobs(msgspec.Struct):
    """End the late jobs that no live worker may take, for example because the host that they require is gone.

    Each run searches one page of one lane. The lanes take turns, so that a long one does not delay the others.
    """

    name = "end stuck jobs"
    every_us = 10 * SECOND
    runs_when = PendingWork.READY

    tasks: Mapping[str, StartLimits]
    session: Callable[[], bytes | None]
    report: Callable[[Sequence[Settle]], None]
    """Receives the saved outcomes."""
    notify_work: NotifyWork
    clock: Clock
    _searches: dict[tuple[str, int], LanePosition] = msgspec.field(default_factory=dict[tuple[str, int], LanePosition])
    """The position at which each unfinished search continues, by lane."""
    _find_lanes_at: int = FAR_PAST

    def run(self, store: Store) -> int | None:
        if (session_id := self.session()) is None:
            return None
        now = self.clock.steady()
        if not self._searches or now >= self._find_lanes_at:
            self._find_lanes_at = now + self.every_us
            for front in store.stuck_lanes(session_id):
                self._searches.setdefault((front.queue, front.rank), front)
        if not self._searches:
            return None
        lane = next(iter(self._searches))
        search = store.end_stuck_jobs(session_id, self._searches.pop(lane), self.tasks, SEARCH_PAGE)
        if search.next is not None:
            self._searches[lane] = search.next
        if search.settles:
            self.report(search.settles)
            self.notify_work(again=True)
        if not self._searches:
            return SECOND if store.isolation.has_skipped_items else None
        # A search that finds nothing goes slowly, because its jobs may have no limit and stay for days.
        return BATCH_PAUSE_US if search.settles else 100 * MS + search.jobs_read * MS
