"""Compare keyed limits with a simple reference model. After each step, every job must be in the model's state."""

from dataclasses import dataclass, field
from random import Random

import pytest

from relet.clock import SECOND
from relet.job.job import Claim, NewJob, Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import POLICY, Worker, new, put
from tests.store.model.history import play

KEYS = ("a", "b")
STEPS = 50
PLAYS = 4
FAILS = (State.SCHEDULED, State.DEAD)


@dataclass
class KeyState:
    """The state of one key: the jobs that hold a slot, and the jobs that wait for one, oldest first."""

    passed: set[bytes] = field(default_factory=set[bytes])
    waits: list[tuple[int, bytes]] = field(default_factory=list[tuple[int, bytes]])
    paused: bool = False


@dataclass
class Model:
    """A concurrency limit of `most` jobs for each key. None means unlimited."""

    most: int | None = 2
    paused: bool = False
    lines: dict[str, KeyState] = field(default_factory=lambda: {key: KeyState() for key in KEYS})
    state: dict[bytes, State] = field(default_factory=dict[bytes, State])
    key: dict[bytes, str] = field(default_factory=dict[bytes, str])

    def add_waiter(self, job: bytes, key: str, since: int) -> None:
        """Queue the job for a slot. Waiting jobs are ordered by the time they started waiting, then by id."""
        self.key[job], self.state[job] = key, State.WAITING
        line = self.lines[key]
        line.waits = sorted([*line.waits, (since, job)])
        self.admit()

    def admit(self) -> None:
        """Admit as many waiting jobs as the limit allows."""
        for line in self.lines.values():
            while (
                line.waits and not (self.paused or line.paused) and (self.most is None or len(line.passed) < self.most)
            ):
                _, job = line.waits.pop(0)
                line.passed.add(job)
                self.state[job] = State.READY

    def leave(self, job: bytes, to: State) -> None:
        """Move the job to the state `to`, free its slot or its place among the waiters, and admit the next jobs."""
        line = self.lines[self.key[job]]
        line.passed.discard(job)
        line.waits = [one for one in line.waits if one[1] != job]
        self.state[job] = to
        self.admit()

    def of(self, *states: State) -> list[bytes]:
        """Return the jobs that are in one of these states, oldest first."""
        return sorted(job for job, state in self.state.items() if state in states)


class RandomHistory:
    """A random sequence of operations, applied to the store and the model side by side."""

    def __init__(self, bed: Bed, store: Store, seed: int) -> None:
        self.bed, self.store, self.rng = bed, store, Random(seed)
        self.name = f"limit-{seed}"
        self.model = Model()
        self.worker = Worker(store, queues=(self.name,))
        self.held: dict[bytes, Claim] = {}
        store.set_limit(self.name, QueueRule(self.model.most), "ann")

    def step(self) -> str:
        """Perform one random operation that is currently possible, and return its name."""
        able = [self.enqueue, self.enqueue, self.claim, self.set, self.pause, self.resume, self.wait]
        able += [self.succeed, self.fail, self.give_back] if self.held else []
        able += [self.cancel] if self.model.of(State.WAITING, State.READY, State.SCHEDULED) else []
        chosen = self.rng.choice(able)
        chosen()
        return chosen.__name__

    def enqueue(self) -> None:
        keys = [self.rng.choice(KEYS) for _ in range(self.rng.randint(1, 3))]
        jobs: list[NewJob] = [new(queue=self.name, options=Options(gates=((self.name, key, 1),))) for key in keys]
        put(self.store, *jobs)
        for job, key in zip(jobs, keys, strict=True):
            self.model.add_waiter(job.id, key, self.store.now())

    def claim(self) -> None:
        ready, wanted = self.model.of(State.READY), self.rng.randint(1, 3)
        for claim in self.worker.claim(wanted):
            assert claim.job_id in ready
            self.held[claim.job_id] = claim
            self.model.state[claim.job_id] = State.RUNNING
        assert len(self.model.of(State.READY)) == max(0, len(ready) - wanted)

    def succeed(self) -> None:
        self._end(Ended.SUCCESS, State.SUCCEEDED)

    def fail(self) -> None:
        claim = self._end(Ended.FAILURE, None)
        found = state_of(self.store, claim.job_id)
        assert found in FAILS
        self.model.leave(claim.job_id, found)

    def give_back(self) -> None:
        claim = self._end(Ended.RELEASE, None)
        self.model.state[claim.job_id] = State.READY  # A released job keeps its slot.

    def _end(self, ended: Ended, to: State | None) -> Claim:
        claim = self.held.pop(self.rng.choice(sorted(self.held)))
        self.worker.end(claim, ended, POLICY)
        if to is not None:
            self.model.leave(claim.job_id, to)
        return claim

    def cancel(self) -> None:
        job = self.rng.choice(self.model.of(State.WAITING, State.READY, State.SCHEDULED))
        self.store.cancel(job, "", "ann", 0)
        self.model.leave(job, State.CANCELLED)

    def set(self) -> None:
        self.model.most = self.rng.choice((None, 0, 1, 2, 3))
        self.store.set_limit(self.name, QueueRule(self.model.most), "ann")
        self.model.admit()

    def pause(self) -> None:
        key = self.rng.choice((None, *KEYS))
        self.store.pause_limit(self.name, key, None, "ann")
        self._pause(key, True)

    def resume(self) -> None:
        key = self.rng.choice((None, *KEYS))
        self.store.resume_limit(self.name, key, "ann")
        self._pause(key, False)
        self.model.admit()

    def _pause(self, key: str | None, paused: bool) -> None:
        if key is None:
            self.model.paused = paused
        else:
            self.model.lines[key].paused = paused

    def wait(self) -> None:
        """Advance the clock until all scheduled jobs are due, and promote them."""
        self.bed.advance(600 * SECOND)
        self.worker.renew()
        self.store.promote(100)
        for job in self.model.of(State.SCHEDULED):
            self.model.state[job] = State.WAITING
            line = self.model.lines[self.model.key[job]]
            line.waits = sorted([*line.waits, (self.store.now(), job)])
        self.model.admit()

    def same(self) -> None:
        """Assert that every job has the same state in the store and in the model."""
        found = {job: state_of(self.store, job) for job in self.model.state}
        assert found == self.model.state


@pytest.mark.parametrize("seed", range(PLAYS))
def test_jobs_under_per_key_limits_have_the_states_that_a_reference_model_predicts(bed: Bed, store: Store, seed: int):
    play(bed, RandomHistory(bed, store, seed), seed, STEPS)
