"""Compare order keys with a reference model, which keeps one list of jobs for each key, under random operations."""

import random

import pytest

from relet.clock import SECOND
from relet.job.job import After, Claim
from relet.job.state import State
from tests.store.beds import Bed
from tests.store.contract.test_order_keys import ordered
from tests.store.helpers import Worker, put

_DAY_US = 86_400 * SECOND


class RandomHistory:
    def __init__(self, bed: Bed, seed: int) -> None:
        self.bed, self.store, self.rng = bed, bed.open(), random.Random(seed)
        self.worker = Worker(self.store, lease_us=_DAY_US)
        self.lines: dict[str, list[bytes]] = {key: [] for key in ("a", 'é"\\', "c")}
        self.known: dict[bytes, tuple[str, bool]] = {}
        self.parents: dict[bytes, bytes] = {}
        """Maps each job that is still waiting for a parent to that parent."""
        self.claims: list[Claim] = []
        self.dead: list[bytes] = []
        self.retried: set[bytes] = set()
        self.ran = 0

    def enqueue(self) -> None:
        wanted = [(self.rng.choice(list(self.lines)), self.rng.random() < 0.5) for _ in range(self.rng.randint(1, 3))]
        jobs = [ordered(key, continues=continues, delay_us=self.rng.choice((0, 0, 0, 1))) for key, continues in wanted]
        for job_id, spec in zip(put(self.store, *jobs), wanted, strict=True):
            self.known[job_id] = spec
            self.lines[spec[0]].append(job_id)

    def follow(self) -> None:
        """Enqueue a job that waits for another job of any order key, and keeps waiting if that parent dies."""
        self._resolve_dependencies()  # The enqueue would also resolve dependencies first.
        if open_jobs := [*self.dead, *(job_id for line in self.lines.values() for job_id in line)]:
            parent, key = self.rng.choice(open_jobs), self.rng.choice(list(self.lines))
            (child,) = put(self.store, ordered(key, continues=True, after=(After(parent, hold=True),)))
            self.known[child], self.parents[child] = (key, True), parent
            self.lines[key].append(child)

    def claim(self) -> None:
        """Claim jobs, and assert that exactly the first job of each key runs, unless it is dead or waits
        for a parent.
        """
        self.bed.advance(300 * SECOND)
        self._resolve_dependencies()
        self.store.promote(100)
        self.claims += self.worker.claim()
        heads = {line[0] for line in self.lines.values() if line}
        assert {claim.job_id for claim in self.claims} == heads - set(self.dead) - set(self.parents)

    def settle(self) -> None:
        if self.claims:
            claim = self.claims.pop(self.rng.randrange(len(self.claims)))
            self.rng.choice((self.worker.end, self.worker.end, self.worker.fail, self.worker.bury))(claim)
            self._moved(claim.job_id)
            self.ran += 1

    def kill(self) -> None:
        self.store.reclaim(self.worker.id, "killed")
        self.worker = Worker(self.store, lease_us=_DAY_US)
        while self.claims:
            self._moved(self.claims.pop().job_id)

    def cancel(self) -> None:
        busy = {*self.dead, *(claim.job_id for claim in self.claims)}
        idle = [job_id for line in self.lines.values() for job_id in line if job_id not in busy]
        for job_id in self.store.cancel_many(self.rng.sample(idle, min(2, len(idle))), "", "ann", 0):
            self._give_up(job_id)

    def decide(self) -> None:
        if not self.dead:
            return
        job_id, how = self.rng.choice(self.dead), self.rng.choice(("retry", "delete", "skip", "release"))
        line = self.lines[self.known[job_id][0]]
        if how == "retry":
            self._retry(job_id)
        elif how == "delete":
            assert self.store.delete_dead(job_id)
            self.dead.remove(job_id)
            self._give_up(job_id)
        else:
            if how == "release":
                assert self.store.release_line(job_id) is (job_id in line)
            else:
                assert self.store.skip_dead(job_id, "ann", "")
            self._leave(job_id)

    def finish(self) -> None:
        """Retry all dead jobs and let every job succeed, asserting that no order key stalls."""
        while self.dead:
            self._retry(self.dead[0])
        while any(self.lines.values()):
            self.claim()
            assert self.claims
            while self.claims:
                self.worker.end(self.claims[-1])
                self._moved(self.claims.pop().job_id)

    def _retry(self, job_id: bytes) -> None:
        self._resolve_dependencies()
        assert self.store.retry_dead(job_id, None, "ann")
        self.dead.remove(job_id)
        self.retried.add(job_id)
        if job_id not in (line := self.lines[self.known[job_id][0]]):
            next_up = 0 if line and line[0] in self.parents else 1
            line.insert(next_up if job_id in self.parents.values() else len(line), job_id)

    def _resolve_dependencies(self) -> None:
        """Resolve dependencies. A retried job moves forward if the first job of some key is waiting for it."""
        while self.store.resolve_dependencies(100):
            pass
        awaited = {self.parents[line[0]] for line in self.lines.values() if line and line[0] in self.parents}
        for line in self.lines.values():
            next_up = 0 if line and line[0] in self.parents else 1
            late = sorted(
                job_id
                for place, job_id in enumerate(line)
                if place and job_id in awaited & self.retried and (not next_up or set(line[1:place]) - self.retried)
            )
            rest = [job_id for job_id in line if job_id not in late]
            line[:] = [*rest[:next_up], *late, *rest[next_up:]]

    def _give_up(self, job_id: bytes) -> None:
        self._leave(job_id)
        self.parents.pop(job_id, None)
        for child in [child for child, parent in self.parents.items() if parent == job_id]:
            self._give_up(child)

    def _moved(self, job_id: bytes) -> None:
        row = self.store.insights.job(job_id)
        assert row is not None
        if row.state is State.DEAD:
            self.dead.append(job_id)
        if row.state is State.SUCCEEDED:
            self.parents = {child: parent for child, parent in self.parents.items() if parent != job_id}
        if row.state is State.SUCCEEDED or (row.state is State.DEAD and self.known[job_id][1]):
            self._leave(job_id)

    def _leave(self, job_id: bytes) -> None:
        if job_id in (line := self.lines[self.known[job_id][0]]):
            line.remove(job_id)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 4))])
def test_jobs_with_the_same_order_key_run_one_at_a_time_and_in_order(bed: Bed, seed: int):
    play = RandomHistory(bed, seed)
    moves = (play.enqueue, play.follow, play.claim, play.settle, play.kill, play.cancel, play.decide)
    for move in play.rng.choices(moves, (3, 2, 6, 8, 1, 1, 3), k=300):
        move()
    assert play.ran > 20
    play.finish()
