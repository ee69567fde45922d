"""Circuit breakers in the simulation: on the task, on the queue, and around an external call that jobs make."""

import json
from collections.abc import Collection, Iterable, Sequence
from random import Random
from typing import Any

from relet.clock import MS, SECOND, Ids
from relet.job.job import Claim, NewJob, Options
from relet.rules.limits.breaker import BreakerRule, queue_breaker, task_breaker
from relet.store.port.rows import BreakerRow
from relet.store.port.values import BreakerReport
from tests.simulation.executor import CALL, TASK, kinds

Key = tuple[bytes, int]
STALE_US = 900 * MS
"""How long a process may still believe that a closed breaker is open."""


def breakers(rng: Random) -> dict[str, BreakerRule]:
    """Choose random breaker rules that trip easily and have a short cooldown."""
    names = rng.choice(
        ([task_breaker(TASK)], [queue_breaker("default")], [task_breaker(TASK), queue_breaker("default")])
    )
    found = {
        name: BreakerRule(rng.choice((1, 2, 3)), cool_us=rng.choice((1, 2)) * SECOND, probes=rng.choice((1, 1, 2)))
        for name in names
    }
    return found | {CALL: BreakerRule()}


def guarded_jobs(rng: Random, ids: Ids) -> list[NewJob]:
    """Build jobs that are postponed for an hour if the breaker around their external call is open."""
    args = json.dumps(kinds(rng.choice((1, 5 * MS, 300 * MS)))["meet"])
    return [NewJob(ids.job(), TASK, args=args, options=Options()) for _ in range(rng.choice((1, 2, 4)))]


class BreakerModel:
    """The checker's model of the breakers: which are open, and which probe jobs are running."""

    def __init__(self) -> None:
        self.rules: dict[str, BreakerRule] = {}
        self._open: dict[str, BreakerRow] = {}
        self._out: dict[str, set[Key]] = {}
        self._closed_at: dict[str, int] = {}

    def record_states(self, rows: Iterable[BreakerRow], now: int) -> None:
        """Record the breaker states that the store returned at the true time `now`."""
        for row in rows:
            if row.status.opened_at is not None:
                self._open[row.name] = row
            elif self._open.pop(row.name, None) is not None:
                self._out.pop(row.name, None)
                self._closed_at[row.name] = now

    def record_reports(self, reports: Sequence[BreakerReport]) -> None:
        """Record the reported outcomes of probe jobs."""
        for report in reports:
            self._out.get(report.breaker, set()).difference_update(
                (token, epoch) for token, epoch, _ in report.verdicts
            )

    def granted(self, asked: Collection[str], claims: Sequence[Claim], now: int, standing: Collection[Key]) -> str:
        """Return why these probe claims are invalid at the store time `now`, or an empty string if they are valid.

        Only the breakers in `asked` are checked, because the worker does not know yet that the others are open.
        """
        for claim in claims:
            for name in {task_breaker(claim.task), queue_breaker(claim.queue)}.intersection(asked, self._open):
                status, out = self._open[name].status, self._out.setdefault(name, set())
                out.intersection_update(standing)
                out.add((claim.job_id, claim.epoch))
                if status.probe_at is None or status.probe_at > now:
                    return f"breaker {name} was not half-open"
                if len(out) + status.proved > self.rules[name].probes:
                    return f"{len(out)} probes of {name} are out, and {status.proved} have succeeded"
        return ""

    def rejects(self, name: str, now: int) -> bool:
        """Return whether the breaker rejects a call.

        It may do so shortly after closing, since processes learn of that late.
        """
        return name in self._open or now - self._closed_at.get(name, -(2**62)) < STALE_US


def declare(rules: dict[str, BreakerRule], store: Any) -> Any:
    return store.declare_breakers(rules, "code")


def open_call(store: Any) -> Any:
    return store.open_breaker(CALL, "ann", "")


def close_call(store: Any) -> Any:
    return store.close_breaker(CALL, "ann")
