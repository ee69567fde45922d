"""Compare schedules with a reference model under random operator actions and polling times.

The model predicts which due times get a run. No due time may get two.
"""

from random import Random

import pytest

from relet.clock import DAY, SECOND
from relet.job.outcome import Ended
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.rows import FiringRow
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker
from tests.store.model.history import play

EVERY_US = 60 * SECOND
MANY = 1_000
STEPS = 60
PLAYS = 4
MOST_FAILURES = 3


class RandomHistory:
    """Random operations on two schedules that are due every minute and allow overlapping runs.

    `load` always runs. `sum` runs only after `load` has succeeded again.
    """

    def __init__(self, bed: Bed, store: Store, seed: int) -> None:
        self.bed, self.store, self.rng = bed, store, Random(seed)
        self.load, self.sum, queue = f"load-{seed}", f"sum-{seed}", f"q-{seed}"
        every = Recurrence.of(every=EVERY_US / SECOND, catchup=MANY)
        about = {"kind": ScheduleKind.ROUTINE, "mode": Mode.SCHEDULED, "task": "t", "queue": queue, "overlap": "allow"}
        store.declare_schedules(
            (
                Schedule(name=self.load, rule=every, max_failures=MOST_FAILURES, **about),  # type: ignore[arg-type]
                Schedule(name=self.sum, rule=every, depends_on=(self.load,), **about),  # type: ignore[arg-type]
            ),
            "code",
        )
        self.worker = Worker(store, queues=(queue,), lease_us=1_000 * DAY)
        self.began, self.polled_at = store.now(), store.now()
        self.gaps: list[tuple[int, int]] = []
        """The periods in which `load` was disabled. Due times within them are skipped."""
        self.held_since: int | None = None
        self.failures = self.successes = 0
        self.seen = 0
        """The number of successes of `load` when `sum` last fired."""

    def step(self) -> str:
        """Perform one random operation and return its name."""
        chosen = self.rng.choice(
            (self.wait, self.wait, self.poll, self.poll, self.work, self.work, self.hold, self.let_go)
        )
        chosen()
        return chosen.__name__

    def wait(self) -> None:
        self.bed.advance(self.rng.choice((1, 20, 61, 200)) * SECOND)

    def poll(self) -> None:
        fired = [firing.schedule for firing in self.store.fire_due(IDS.jobs, MANY).fired]
        self.polled_at = self.store.now()
        assert fired.count(self.sum) <= 1
        if self.sum in fired:
            assert self.successes > self.seen, "it ran without what it depends on"
            self.seen = self.successes
        assert self.held_since is None or self.load not in fired

    def work(self) -> None:
        for claim in self.worker.claim(1):
            of_load = claim.job_id in {firing.job_id for firing in self.firings(self.load)}
            ended = self.rng.choice((Ended.SUCCESS, Ended.SUCCESS, Ended.FAILURE))
            self.worker.end(claim, ended) if ended is Ended.SUCCESS else self.worker.bury(claim)
            if of_load:
                self._record_outcome(ended)

    def _record_outcome(self, ended: Ended) -> None:
        if ended is Ended.SUCCESS:
            self.successes, self.failures = self.successes + 1, 0
            return
        self.failures += 1
        if self.failures >= MOST_FAILURES and self.held_since is None:
            self.held_since = self.polled_at

    def hold(self) -> None:
        if self.held_since is None:
            self.poll()
            self.store.disable_schedule(self.load, "ann", "")
            self.held_since = self.polled_at

    def let_go(self) -> None:
        if self.held_since is not None:
            self.store.enable_schedule(self.load)
            self.gaps.append((self.held_since, self.store.now()))
            self.held_since, self.failures = None, 0

    def firings(self, name: str) -> list[FiringRow]:
        return self.store.insights.firings(name, limit=MANY)

    def same(self) -> None:
        """Assert that each due time up to the last poll has exactly one run, except while the schedule was disabled."""
        due = [firing.due_at for firing in self.firings(self.load) if firing.job_id is not None]
        assert len(due) == len(set(due))
        first = min(due, default=self.polled_at + EVERY_US)
        until = self.polled_at if self.held_since is None else self.held_since
        wanted = [at for at in range(first, until + 1, EVERY_US) if not any(a < at <= b for a, b in self.gaps)]
        assert first <= self.began + EVERY_US or not due
        assert sorted(due) == wanted


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(PLAYS))
def test_enabled_schedule_fires_exactly_once_each_time_it_is_due(bed: Bed, store: Store, seed: int):
    play(bed, RandomHistory(bed, store, seed), seed, STEPS)
