"""Generate jobs with keyed limits for the simulation, and check their concurrency and rates."""

import json
from random import Random
from typing import NamedTuple

from relet.clock import MS, SECOND, Ids
from relet.job.job import NewJob, Options
from relet.rules.limits.limits import LimitRequest, QueueRule, parse_rates, weight
from tests.simulation.executor import TASK, kinds
from tests.simulation.world import World

KINDS = ["quick"] * 8 + ["slow", "fail once", "fail", "snooze"]
NAMES = ("at once", "rated", "both")


def rules(rng: Random) -> dict[str, QueueRule]:
    """Choose the rule of each keyed limit for the whole simulation."""
    rates = parse_rates(rng.choice(("3/s", "4/2s", "5/2s;12/10s")))
    return {
        "at once": QueueRule(rng.choice((1, 1, 2))),
        "rated": QueueRule(None, None, rates),
        "both": QueueRule(2, None, rates),
    }


def limited_job(rng: Random, ids: Ids) -> tuple[str, NewJob]:
    """Build a job that is subject to some of the keyed limits. Return its kind and the job."""
    kind = rng.choice(KINDS)
    gates = tuple((name, rng.choice("xy"), rng.choice((1, 1, 2))) for name in NAMES if rng.random() < 0.6)
    args = json.dumps(kinds(rng.choice((1, 5 * MS, 300 * MS)))[kind])
    options = Options(gates=gates or (("at once", "x", 1),), fair=rng.choice((None, None, "a", "b")))
    return kind, NewJob(ids.job(), TASK, args=args, options=options, delay_us=rng.choice((0, 0, 0, SECOND)))


class Start(NamedTuple):
    """One job start, by the store's wall clock and in true time.

    Both are needed because the wall clock can be set back.
    """

    at: int
    true: int
    units: int = 1


def most_within(starts: list[Start], window_us: int, world: World) -> int:
    """Return the most units started in any window that could contain the last start.

    A start is ignored if the wall clock has since been a whole window away from it, because the store may then forget
    it.
    """
    last = starts[-1]
    shown = [*world.walls, (last.true, last.at)]
    near = [
        one
        for one in starts
        if last.true - one.true < window_us
        and all(abs(one.at - at) < window_us for true, at in shown if true >= one.true)
    ]
    return max(sum(one.units for one in near if first.at <= one.at < first.at + window_us) for first in near)


class Starts:
    """The checker's record of job starts under keyed limits."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.rules: dict[str, QueueRule] = {}
        self.asked: dict[bytes, tuple[LimitRequest, ...]] = {}
        self._starts: dict[tuple[str, str], list[Start]] = {}

    def enqueued(self, jobs: list[NewJob]) -> None:
        """Record which keyed limits apply to these jobs."""
        self.asked |= {job.id: job.options.gates for job in jobs if job.options.gates}

    def faults(self, job_id: bytes, now: int, running: set[bytes], *, fresh: bool) -> str:
        """Return the limit that claiming this job violates, given the `running` jobs, or an empty string.

        `fresh` is false if a worker had already started the job and released it.
        """
        for name, key, units in self.asked.get(job_id, ()):
            rule = self.rules.get(name)
            if rule is None:
                return f"it passed the undefined limit {name}"
            at_once = sum((name, key) in {one[:2] for one in self.asked.get(other, ())} for other in running)
            if rule.concurrency is not None and at_once > rule.concurrency:
                return f"{at_once} run under {name} of {key}, and {rule.concurrency} may"
            if fresh:
                self._starts.setdefault((name, key), []).append(Start(now, self._world.now, units))
                for rate in rule.rates:
                    starts = [one._replace(units=weight(rate, one.units)) for one in self._starts[name, key]]
                    if most_within(starts, rate.window_us, self._world) > rate.units:
                        return f"too much has started under {name} of {key} within {rate.window_us} µs"
        return ""
