"""Verify that the demo lost no work and computed correct results.

The jobs in the database are compared with two independent sources. One is the ledger, a file in which the jobs log
their side effects. The other is the results of the same work done without a queue.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from relet.cli.demo.workload import Effect, Measured, digest, measure_file
from relet.job.state import State
from relet.store.port.rows import DeadFilter
from relet.store.port.store import Insights
from relet.store.port.values import uuid_of


@dataclass(frozen=True)
class Submitted:
    """A job that the demo submitted. `path` is the source file whose lines and tokens the job counts, if any."""

    job_id: bytes
    task: str
    path: str = ""


@dataclass(frozen=True)
class Proof:
    """The counts at the end of the demo, and the checks that they must pass."""

    submitted: int
    done: int
    dead: int
    dead_others: int
    """The number of dead letters, not counting the demo's job that kills its worker on purpose."""
    poison_reason: str
    effects: int
    effects_distinct: int
    effects_repeated: int
    """The number of side effects that happened more than once.

    That occurs when a worker is killed or frozen before it saves a job's result, so that the job runs again. Repeats
    are recognized by the job's idempotency key.
    """
    effects_contradicting: int
    """The number of repeated side effects in which two runs of a job gave different results.

    This must be 0, because the demo's tasks are deterministic.
    """
    lost: int
    """The number of jobs that are missing from the store, or were cancelled."""
    unfinished: int
    """The number of jobs that were still waiting or running when the demo ran out of time."""
    results_compared: int
    results_different: int
    late_writes_refused: int
    processes_killed: int
    processes_paused: int
    seconds_to_rerun: float | None
    """The seconds from killing a worker until the first of its jobs ran again."""
    drained: bool
    """Whether all workers exited with status 0 after SIGTERM."""

    @property
    def faults(self) -> list[str]:
        """A description of each check that failed. Some checks are left out unless all jobs have finished."""
        checks = [
            (self.lost == 0, f"{self.lost} jobs were lost"),
            (self.dead_others == 0, f"{self.dead_others} jobs other than the poison job are dead"),
            (self.effects_contradicting == 0, f"{self.effects_contradicting} repeated effects differ"),
            (self.results_different == 0, f"{self.results_different} results differ from the direct computation"),
        ]
        final_checks = [
            (
                self.done == self.effects_distinct,
                f"{self.done} jobs done, but {self.effects_distinct} distinct effects",
            ),
            (self.submitted == self.done + self.dead, "submitted is not done plus dead"),
            (self.poison_reason == "poison", f"the poison job ended as {self.poison_reason!r}"),
            (self.results_compared > 0, "no result was compared"),
            (self.late_writes_refused >= 1, "no late write was seen to be refused"),
            (self.seconds_to_rerun is not None, "no job of the killed worker was seen to run again"),
            (self.drained, "a worker did not exit cleanly after SIGTERM"),
        ]
        return [message for holds, message in (checks if self.unfinished else checks + final_checks) if not holds]

    @property
    def holds(self) -> bool:
        """Whether all jobs have finished, and all checks have passed."""
        return not self.unfinished and not self.faults

    def record(self) -> dict[str, Any]:
        """Return the counts and the verdict for JSON output."""
        return {**asdict(self), "holds": self.holds, "faults": self.faults}

    def lines(self) -> list[str]:
        """Format the counts and the verdict as lines of text."""
        rerun = "never" if self.seconds_to_rerun is None else f"{self.seconds_to_rerun:.2f} s"
        rest = f"{self.unfinished:,} unfinished" if self.unfinished else f"{self.lost} lost"
        return [
            f"{self.submitted:,} submitted · {self.done:,} done · {self.dead} dead (the poison) · {rest}",
            f"{self.effects:,} effects in the ledger, {self.effects_distinct:,} distinct",
            f"{self.effects_repeated} effects repeated by a kill or a pause, recognized by their idempotency key",
            f"{self.processes_killed} processes killed · {self.processes_paused} paused past the lease",
            f"{self.late_writes_refused} late writes refused",
            f"{rerun} from `kill -9` to the next run of one of the jobs that the killed worker held",
            f"{self.results_compared:,} results compared with a direct computation, {self.results_different} different",
            *(f"FAILED: {fault}" for fault in self.faults),
            self._verdict(),
        ]

    def _verdict(self) -> str:
        if self.faults:
            return "The proof does not hold."
        if self.unfinished:
            return (
                "The proof is incomplete, because the demo ran out of time. Run it again when the machine is less busy."
            )
        return "The proof holds."


def prove(
    insights: Insights,
    submitted: Sequence[Submitted],
    ledger: Iterable[Effect],
    direct: ExpectedResults,
    fault_stats: Mapping[str, Any],
) -> Proof:
    """Compute the demo's final counts from the store and from `ledger`, the file in which jobs log their side effects.

    `fault_stats` holds the counts of the injected faults.
    """
    rows = {job.job_id: insights.job(job.job_id) for job in submitted}
    states = Counter(row.state if row else None for row in rows.values())
    dead = {job_id for job_id, row in rows.items() if row and row.state is State.DEAD}
    poisons = [job.job_id for job in submitted if job.task == "poison"]
    digests_by_key: dict[str, list[str]] = {}
    for effect in ledger:
        digests_by_key.setdefault(effect.key, []).append(effect.digest)
    jobs_by_key = {str(uuid_of(job.job_id)): job for job in submitted}
    distinct = [key for key in digests_by_key if key in jobs_by_key]
    unfinished = {job_id for job_id, row in rows.items() if row and not row.state.ended}
    results = {
        f"{job.path}#{n}": _result(rows[job.job_id])
        for n, job in enumerate(submitted)
        if job.path and job.job_id not in unfinished
    }
    different = direct.compare(results)
    return Proof(
        submitted=len(submitted),
        done=states[State.SUCCEEDED],
        dead=len(dead),
        dead_others=len(dead - set(poisons)),
        poison_reason=_reasons(insights, poisons),
        effects=sum(map(len, digests_by_key.values())),
        effects_distinct=len(distinct),
        effects_repeated=sum(len(digests) - 1 for digests in digests_by_key.values()),
        effects_contradicting=sum(len(set(digests)) > 1 for digests in digests_by_key.values()),
        lost=len(submitted) - states[State.SUCCEEDED] - len(dead) - len(unfinished),
        unfinished=len(unfinished),
        results_compared=len(results),
        results_different=different,
        **fault_stats,
    )


def _result(row: Any) -> str:
    return "" if row is None or row.result is None else row.result


def _reasons(insights: Insights, poisons: Sequence[bytes]) -> str:
    reason_by_id = {d.job_id: d.reason for d in insights.dead(DeadFilter(limit=1000))}
    reasons = {reason_by_id.get(job_id, "not dead") for job_id in poisons}
    return reasons.pop() if len(reasons) == 1 else ", ".join(sorted(reasons))


class ExpectedResults:
    """Computes the expected results without a queue, in low-priority processes that run alongside the workers."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._pool = ProcessPoolExecutor(2, mp_context=get_context("spawn"), initializer=os.nice, initargs=(3,))
        self._digests = self._pool.map(expected_digest, paths, chunksize=32)
        self._paths = paths

    def compare(self, results: Mapping[str, str]) -> int:
        """Return how many of the demo jobs' results are wrong.

        This first waits for the background processes that compute the expected results.
        """
        expected = dict(zip(self._paths, self._digests, strict=True))
        return sum(expected[path.partition("#")[0]] != _result_digest(text) for path, text in results.items())

    def close(self) -> None:
        """Stop the processes that compute the expected results."""
        self._pool.shutdown(cancel_futures=True)


def expected_digest(path: str) -> str:
    """Compute the demo task's result for one file directly, without a queue, and return a hash of it."""
    return digest(measure_file(Path(path)))


def _result_digest(text: str) -> str:
    return digest(Measured(**json.loads(text))) if text else "no result"
