"""One cluster soak run, which injects every fault once and then checks the results.

The seed chooses the order, the timing and the affected machines. Before the first fault and after the last, the same
traffic meets three healthy nodes, and must not stall.
"""

import shutil
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any
from uuid import UUID

from relet.clock import Ids
from relet.operations.cluster import health_at
from tests.soak.cluster.faults import FAULTS, power_cut
from tests.soak.cluster.machines import ADDRESSES, Machine, read
from tests.soak.cluster.tasks import WITH_EFFECT, lines, note
from tests.support.waiting import until

TIMEOUT_SECONDS = 240.0
JOBS_A_SECOND = 36
STALL_SECONDS = 3.0
"""While all nodes are healthy, an enqueue that takes longer than this fails the run."""


class Trial:
    def __init__(self, machines: list[Machine], place: Path, seed: int, say: Callable[[str], None]) -> None:
        self._machines, self._place, self._chance, self._say = machines, place, Random(seed), say
        self._file = machines[0].home / "cluster.toml"
        self._ends: set[tuple[bytes, bytes, int]] = set()
        """Every (job, session, claim number) that any replica has ever shown as finished."""
        self._pauses: dict[str, float] = {}
        self._longest_healthy_call = 0.0

    def run(self, jobs: int) -> dict[str, Any]:
        (self._place / "runs").mkdir()
        assert self._machines[0].relet("cluster", "init", *ADDRESSES)
        for machine in self._machines[1:]:
            shutil.copy(self._file, machine.home)
        for machine in self._machines:
            machine.boot()
        faults = [None, *self._chance.sample(FAULTS, len(FAULTS)), None]
        for index, fault in enumerate(faults):
            numbers = range(jobs * index // len(faults), jobs * (index + 1) // len(faults))
            if fault is None:
                self._run_without_fault(numbers)
            else:
                self._inject(fault, numbers)
        with suppress(AssertionError):  # the result reports the missing jobs
            until(lambda: self._record_finished() >= jobs, TIMEOUT_SECONDS, 1)
        return self._verdict()

    def _wait_until_healthy(self) -> Machine:
        """Wait until the cluster can tolerate a node failure and every node has a worker. Return the leader."""

        def leader() -> Machine | None:
            found = health_at(f"cluster:///{self._file}")
            whole = found.is_healthy and found.may_fail and all(node.workers for node in found.nodes)
            return self._machines[ADDRESSES.index(found.leader)] if whole else None

        return until(leader, TIMEOUT_SECONDS, 0.5)

    def _order(self, numbers: range) -> None:
        now, ids = time.monotonic(), Ids()
        for nth, number in enumerate(numbers):
            note(self._place / f"ordered{number % 3 + 1}", number, UUID(bytes=ids.job()), now + nth / JOBS_A_SECOND)

    def _run_without_fault(self, numbers: range) -> None:
        self._wait_until_healthy()
        self._say("no fault")
        began = time.monotonic()
        self._order(numbers)
        self._await_acknowledgements(self._machines)
        self._longest_healthy_call = max(self._longest_healthy_call, self._longest_call(self._machines, began))

    def _inject(self, fault: Any, numbers: range) -> None:
        leader = self._wait_until_healthy()
        victim = self._chance.choice([leader] * 3 + self._machines)
        others = [one for one in self._machines if one is not victim]
        before, seconds = self._chance.uniform(1, 3), self._chance.uniform(2, 14)  # some faults outlast a lease
        self._order(numbers)
        time.sleep(before)
        self._record_finished()
        self._say(f"{fault.__name__}: node {victim.number}{', the leader' * (victim is leader)}, {seconds:.0f} s")
        began = time.monotonic()
        with fault(victim, others):
            if fault is not power_cut:
                time.sleep(seconds)
                self._await_acknowledgements(others)  # two nodes must continue without the third
                self._pauses[fault.__name__] = round(self._longest_call(others, began), 1)
        self._await_acknowledgements(self._machines)

    def _ledger(self, name: str, machines: list[Machine]) -> list[list[str]]:
        return [line for one in machines for line in lines(self._place / f"{name}{one.number}")]

    def _await_acknowledgements(self, machines: list[Machine]) -> None:
        ordered = len(self._ledger("ordered", machines))
        until(lambda: len(self._ledger("acknowledged", machines)) == ordered, TIMEOUT_SECONDS, 0.3)

    def _longest_call(self, machines: list[Machine], since: float) -> float:
        calls = [(float(began), float(ended)) for *_, began, ended in self._ledger("acknowledged", machines)]
        return max((ended - began for began, ended in calls if ended > since), default=0)

    def _record_finished(self) -> int:
        """Record the finished jobs of every replica, and return the smallest count."""
        found = [read(one.copy, "select job_id, session_id, epoch from relet_finished") for one in self._machines]
        self._ends.update(*found)
        return min(map(len, found))

    def _repairs(self) -> int:
        """Count how often a node replaced its replica, which could hide a divergence.

        Three copies are expected from nodes that join, and are not counted.
        """
        return sum((one.home / "log").read_text().count("has copied the database") for one in self._machines) - 3

    def _verdict(self) -> dict[str, Any]:
        compared = self._machines[0].relet("cluster", "compare")
        jobs = {UUID(job_id).bytes: int(number) for number, job_id, *_ in self._ledger("acknowledged", self._machines)}
        starts = [tuple(file.name.split("-")[:3]) for file in (self._place / "runs").iterdir()]
        runs = Counter(int(number) for number, _claim, _attempt in starts)
        lost = set(jobs.values()) - set(runs)
        twice = {jobs[job_id] for job_id, ends in Counter(end[0] for end in self._ends).items() if ends > 1}
        for machine in self._machines:
            done = {
                job_id
                for (job_id,) in read(machine.copy, "select job_id from relet_finished where outcome = 'succeeded'")
            }
            effects = Counter(number for (number,) in read(machine.copy, "select number from effect"))
            lost |= {n for job_id, n in jobs.items() if job_id not in done or (n % WITH_EFFECT == 0 and not effects[n])}
            twice |= {number for number, rows in effects.items() if rows > 1}
        copy = self._machines[0].copy
        return {
            "jobs": len(jobs),
            "repeated_runs": runs.total() - len(runs),
            "entries_dropped_by_power_cuts": sum(int(count) for (count,) in lines(self._place / "forgotten")),
            "lost": len(lost),
            "settled_twice": len(twice),
            "claims_started_twice": len(starts) - len(set(starts)),
            "copies_equal": bool(compared and compared["is_equal"]) and not self._repairs(),
            "pauses": self._pauses,
            "longest_healthy_call": round(self._longest_healthy_call, 1),
            "stalled": self._longest_healthy_call > STALL_SECONDS,
            "voided_calls": sum(n for (n,) in read(copy, "select n from relet_counter where name = 'relay'")),
        }
