"""Check the history of a soak run, and compute its statistics.

It compares the acknowledged jobs, the logged runs and the rows in the store. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from relet.store.jobs.recovery import TOO_MANY_SUSPICIONS

INNOCENT = ("quick", "nap", "plain", "apart", "flaky", "keyed", "snoozer", "pay")
DOOMED_ATTEMPTS = 2
MAX_CRASHES = 3
MAX_RECOVERY_US = 60_000_000
"""A rerun that starts later than this after a fault is not attributed to the fault."""


class Ack(NamedTuple):
    """A job whose enqueue was acknowledged to a producer."""

    job: str
    created: bool
    plan: Mapping[str, Any]


class Run(NamedTuple):
    """One log line that a run wrote when it began or returned."""

    word: str
    job: str
    epoch: int
    at: int
    pid: int
    key: str


class End(NamedTuple):
    """The final state of a job in the store."""

    job: str
    task: str
    state: str
    epoch: int
    attempt: int
    crashes: int
    created_at: int
    ended_at: int | None
    key: str = ""
    reason: str = ""
    is_rerun: bool = False
    """Whether the job may be accepted while another job with its key runs, and then waits for that job."""


class Fault(NamedTuple):
    """A fault injected into a process. `held` maps each job that the process held to its claim number."""

    kind: str
    at: int
    held: Mapping[str, int]


@dataclass
class History:
    """Everything that was recorded during a soak run."""

    acks: Sequence[Ack] = ()
    asked: int = 0
    runs: Sequence[Run] = ()
    ends: Mapping[str, End] = field(default_factory=dict[str, End])
    attempts: Mapping[str, Sequence[tuple[int, str]]] = field(default_factory=dict[str, Sequence[tuple[int, str]]])
    """For each job, the (claim number, outcome) of its runs that did not succeed."""
    effects: Sequence[tuple[str, int]] = ()
    """The (job, claim number) rows that runs wrote in the transaction that settled them."""
    cured: frozenset[str] = frozenset()
    """Dead letters that a producer retried with corrected arguments."""
    cancelled: frozenset[str] = frozenset()
    faults: Sequence[Fault] = ()
    counts: Mapping[str, int] = field(default_factory=dict[str, int])
    """Counters collected elsewhere, such as kills and rejected late writes."""
    complaints: Sequence[str] = ()
    """Problems that were observed during the run."""


@dataclass
class Verdict:
    """The violations and statistics of a history."""

    violations: list[str]
    figures: dict[str, Any]

    @property
    def holds(self) -> bool:
        return not self.violations


def check_history(history: History) -> Verdict:
    """Check the invariants of ARCHITECTURE.md, and compute the statistics."""
    runs: dict[str, list[Run]] = defaultdict(list)
    for run in history.runs:
        runs[run.job].append(run)
    lost = sorted({ack.job for ack in history.acks} - history.ends.keys())
    twice = list(_settled_twice(history))
    found = [
        *history.complaints,
        *(f"lost: job {job} was acknowledged and is nowhere (I1)" for job in lost),
        *twice,
        *_unended(history),
        *_superseded(history, runs),
        *_not_returned(history, runs),
        *_miscounted(history),
        *_keys_twice(history, runs),
        *_invented(history),
        *(f"job {run.job} was handed two idempotency keys" for run in history.runs if run.key != run.job),
    ]
    return Verdict(found, _statistics(history, runs, lost=len(lost), twice=len(twice)))


def _unended(history: History) -> Iterable[str]:
    for end in history.ends.values():
        if end.state not in ("succeeded", "dead", "cancelled"):
            yield f"job {end.job} ({end.task}) is still {end.state} after everything (I1)"


def _settled_twice(history: History) -> Iterable[str]:
    """Check invariant I2: a job finishes once, and nothing happens to it afterwards."""
    paid = Counter(job for job, _ in history.effects)
    for job, count in paid.items():
        end = history.ends.get(job)
        if count > 1:
            yield f"job {job} was settled {count} times: each left its effect (I2)"
        if end is None or end.state != "succeeded":
            yield f"job {job} left an effect and did not succeed (I2)"
    for job, epoch in history.effects:
        end = history.ends.get(job)
        if end is not None and end.epoch != epoch:
            yield f"job {job} succeeded in claim {end.epoch}, and its effect is of claim {epoch} (I3)"
    for end in history.ends.values():
        if end.task == "pay" and end.state == "succeeded" and not paid[end.job]:
            yield f"job {end.job} succeeded without its effect (I2)"
        if end.state == "succeeded" and any(epoch >= end.epoch for epoch, _ in history.attempts.get(end.job, ())):
            yield f"job {end.job} has an end behind its success (I2)"


def _superseded(history: History, runs: Mapping[str, Sequence[Run]]) -> Iterable[str]:
    """Check invariants I3 and I4: only the last claim settles a job, and claim numbers have no gaps."""
    for end in history.ends.values():
        began = {run.epoch for run in runs.get(end.job, ()) if run.word == "began"}
        if began and max(began) > end.epoch:
            yield f"job {end.job} ran as claim {max(began)}, and its end is that of claim {end.epoch} (I3)"
        epochs = [epoch for epoch, _ in history.attempts.get(end.job, ())]
        expected = list(range(1, end.epoch if end.state == "succeeded" else end.epoch + 1))
        if epochs != expected:
            yield f"job {end.job} ({end.state}, claim {end.epoch}) has ended claims {epochs} (I4)"


def _not_returned(history: History, runs: Mapping[str, Sequence[Run]]) -> Iterable[str]:
    """Check invariant I5: a job succeeds only if its function returned."""
    for end in history.ends.values():
        returned = {run.epoch for run in runs.get(end.job, ()) if run.word == "returned"}
        if end.state == "succeeded" and end.epoch not in returned:
            yield f"job {end.job} ({end.task}) succeeded in claim {end.epoch}, whose function never returned (I5)"


def _miscounted(history: History) -> Iterable[str]:
    """Check invariant I7: a job's attempts and crashes count only its own failures."""
    plans = {ack.job: ack.plan for ack in history.acks if ack.created}
    for end in history.ends.values():
        if _held_by_too_many_dead_workers(end, history):
            continue
        plan = plans.get(end.job, {})
        for flaw in _flaws(end, plan, history):
            yield f"job {end.job} ({end.task}) {flaw}"


def _held_by_too_many_dead_workers(end: End, history: History) -> bool:
    """Return whether the job was dead-lettered as poison because too many workers died while holding it.

    This can happen to a harmless job (see src/relet/job/DESIGN.md), so it is counted and is not a violation.
    """
    died = sum(outcome == "lost" for _, outcome in history.attempts.get(end.job, ()))
    return end.reason == "poison" and died >= TOO_MANY_SUSPICIONS


def _flaws(end: End, plan: Mapping[str, Any], history: History) -> Iterable[str]:
    if end.task == "poison":
        if (end.state, end.reason, end.crashes, end.attempt) != ("dead", "poison", MAX_CRASHES, 0):
            yield f"is {end.state} ({end.reason}) after {end.crashes} crashes and {end.attempt} attempts (I7)"
        return
    if end.crashes:
        yield f"paid {end.crashes} crashes for others (I7)"
    if end.task == "doomed":
        cured = end.job in history.cured
        if end.state != ("succeeded" if cured else "dead"):
            yield f"is {end.state}, and it was {'cured' if cured else 'doomed'}"
        if end.attempt != (0 if cured else DOOMED_ATTEMPTS):
            yield f"has {end.attempt} attempts"
    elif end.task == "endless":
        if end.state != "cancelled":
            yield f"is {end.state}, and it was to be cancelled"
    elif end.task in INNOCENT:
        allowed = ("succeeded", "cancelled") if end.task == "keyed" else ("succeeded",)
        if end.state not in allowed:
            yield f"is {end.state} ({end.reason}) for no reason of its own"
        elif (
            end.state == "succeeded"
            and plan
            and not 0 <= end.attempt - plan.get("failures", 0) <= _own_loss(end, history)
        ):
            yield f"paid {end.attempt} attempts, and failed {plan.get('failures', 0)} times (I7)"


def _own_loss(end: End, history: History) -> int:
    """Return how many extra attempts are tolerated, since a server restart can fail a task's own SQL statement."""
    return history.counts.get("store_restarts", 0) if end.task == "pay" else 0


def _keys_twice(history: History, runs: Mapping[str, Sequence[Run]]) -> Iterable[str]:
    """Check invariant I8: of two jobs with the same unique key, the first finished before the second was accepted.

    A rerun may be accepted earlier, but must not begin earlier.
    """
    holders: dict[str, End] = {}
    for end in sorted(history.ends.values(), key=lambda end: end.created_at):
        if not end.key or (end.is_rerun and not runs.get(end.job)):
            continue
        held_from = min(run.at for run in runs[end.job]) if end.is_rerun else end.created_at
        before = holders.get(end.key)
        if before and (before.ended_at is None or before.ended_at > held_from):
            yield f"jobs {before.job} and {end.job} held key {end.key!r} at once (I8)"
        holders[end.key] = end


def _invented(history: History) -> Iterable[str]:
    """Check invariant I11: every job in the store was requested by a producer."""
    made = {ack.job for ack in history.acks if ack.created}
    extra = len(history.ends.keys() - made)
    open_ends = history.asked - sum(1 for _ in history.acks)
    if extra > open_ends:
        yield f"{extra} jobs were never acknowledged, but only {open_ends} calls went without an answer (I11)"


def _statistics(history: History, runs: Mapping[str, Sequence[Run]], *, lost: int, twice: int) -> dict[str, Any]:
    states = Counter(end.state for end in history.ends.values())
    began = sum(run.word == "began" for run in history.runs)
    return {
        "jobs": len(history.ends),
        "acknowledged": len({ack.job for ack in history.acks}),
        **{state: states[state] for state in ("succeeded", "dead", "cancelled")},
        "poison_jobs": sum(_held_by_too_many_dead_workers(end, history) for end in history.ends.values()),
        "runs": began,
        "repeated_runs": began - len({run.job for run in history.runs if run.word == "began"}),
        **history.counts,
        **{f"recovered_{kind}": recovery(history.faults, runs, kind) for kind in ("kill", "stop", "worker_kill")},
        "lost": lost,
        "settled_twice": twice,
    }


def recovery(faults: Sequence[Fault], runs: Mapping[str, Sequence[Run]], kind: str) -> dict[str, float]:
    """Return the count, median, 99th percentile and maximum of the seconds from a fault to each held job's next run."""
    waits: list[float] = []
    for fault in faults:
        if fault.kind != kind:
            continue
        for job, epoch in fault.held.items():
            again = [
                run.at
                for run in runs.get(job, ())
                if run.word == "began" and run.epoch > epoch and fault.at <= run.at < fault.at + MAX_RECOVERY_US
            ]
            if again:
                waits.append((min(again) - fault.at) / 1e6)
    waits.sort()
    if not waits:
        return {"jobs": 0}
    return {
        "jobs": len(waits),
        "p50": round(waits[len(waits) // 2], 2),
        "p99": round(waits[min(len(waits) - 1, len(waits) * 99 // 100)], 2),
        "max": round(waits[-1], 2),
    }
