"""Build the sentences in which `relet why` explains delays caused by limits, other tenants and circuit breakers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from shlex import quote
from typing import NamedTuple
from uuid import UUID

import msgspec

from relet.formats.duration import format_us
from relet.formats.textsafe import one_line
from relet.job.chunk import GROUP_PREFIX
from relet.job.stored_texts import AUTOMATIC
from relet.rules.limits.breaker import BreakerFacts, BreakerRule, BreakerState
from relet.rules.limits.customer import HOLD
from relet.rules.limits.limits import BLOCK, FOREVER, ROUTINES, QueueLimit, QueueRule
from relet.rules.why.words import format_time, in_parentheses


def explain_queue_limit(queue: str, limit: QueueLimit, now: int, workers: Mapping[str, int]) -> Iterator[str]:
    """Yield a sentence for each limit of the queue that prevents a job from starting.

    `workers` maps the name of each worker that could run the job to its number of running jobs from this queue.
    """
    rule = limit.rule
    name = one_line(queue)
    change = f"See or change it: relet queues ls; relet queues limit {quote(queue)}"
    if rule.concurrency is not None and limit.running >= rule.concurrency:
        yield (
            f"Queue {name} is at its concurrency limit ({limit.running} of {rule.concurrency} running): "
            f"the next job starts when one finishes. {change}"
        )
    for rate, used in zip(rule.rates, limit.used, strict=True):
        if used >= rate.units and limit.next_at is not None:
            yield (
                f"Queue {name} is at its rate limit ({rate}), with {used} started in the last "
                f"{_window_name(rate.window_us)}: the next job may start at {format_time(limit.next_at)} "
                f"(in {format_us(max(0, limit.next_at - now))}). {change}"
            )
    if rule.per_worker is not None and workers and all(count >= rule.per_worker for count in workers.values()):
        names = ", ".join(sorted(map(one_line, workers))[:5])
        yield f"Queue {name} allows {rule.per_worker} per worker, and every worker is at that limit ({names}). {change}"


class LimitWait(NamedTuple):
    """The state of the named concurrency or rate limit that a job waits for, and the number of jobs ahead of the job."""

    name: str
    key: str
    rule: QueueRule
    ahead: int
    """The number of jobs waiting ahead of this one."""
    ahead_capped: bool
    """Whether there may be more jobs ahead of this one than were counted, because counting stopped at a maximum."""
    passed: int
    """The number of jobs that the limit has let through and that are now ready or running."""
    used: tuple[int, ...]
    paused_until: int | None
    pause_reason: str
    opens_at: int | None
    declared: bool
    """Whether the limit has been defined, by an app or by an operator."""
    holders: tuple[tuple[UUID, str], ...]
    """The id and the task name of some of the jobs that currently count against the limit."""
    budgets: tuple[str, ...] = ()
    """The names of the spending budgets that are used up, and have therefore paused this limit."""


def explain_keyed_limit(line: LimitWait, now: int) -> str:
    """Explain why a job is waiting for a named concurrency or rate limit, and for how long."""
    ahead = f"{line.ahead:,}{'+' if line.ahead_capped else ''} ahead of it" if line.ahead else "it is next"
    return f"{_waiting_phrase(line)} ({ahead}): {_blocking_reason(line, now)} {_next_command(line)}"


def _waiting_phrase(line: LimitWait) -> str:
    if line.name.startswith(BLOCK):
        return f"It waits because {' and '.join(one_line(line.name.removeprefix(BLOCK)).split('|'))} never run together"
    if line.name == ROUTINES:
        return "It waits until fewer routines are running"
    key = f" with key {one_line(line.key)}" if line.key else ""
    return f"It waits for limit {one_line(line.name)}{key}"


def _blocking_reason(line: LimitWait, now: int) -> str:
    if not line.declared:
        return "the limit is not defined yet. It is stored when a worker of the app that declares it starts."
    if line.paused_until is not None and line.paused_until >= FOREVER:
        return f"the limit is paused until it is resumed{_pause_reason(line)}."
    if line.paused_until is not None and line.paused_until > now:
        by = "".join(f" by budget {one_line(name)}, which is used up" for name in line.budgets[:1])
        until = f"{format_time(line.paused_until)} (in {format_us(line.paused_until - now)})"
        return f"the limit is paused until {until}{by or _pause_reason(line)}."
    concurrency = line.rule.concurrency
    if concurrency is not None and line.passed >= concurrency:
        return (
            f"{line.passed} of {concurrency} slots are in use ({_holders(line)}). The next job starts when one is free."
        )
    for rate, used in zip(line.rule.rates, line.used, strict=True):
        if line.opens_at is not None and used >= rate.units:
            when = f"{format_time(line.opens_at)} (in {format_us(max(0, line.opens_at - now))})"
            return f"{used} of {rate} are used. The next job may start at {when}."
    return "the limit has capacity, so the job is admitted within a second, after the jobs ahead of it."


def _pause_reason(line: LimitWait) -> str:
    return f" ({one_line(line.pause_reason)})" if line.pause_reason else ""


def _holders(line: LimitWait) -> str:
    more = line.passed - len(line.holders)
    named = ", ".join(f"{one_line(task)} {job_id}" for job_id, task in line.holders)
    return f"{named} and {more} more" if more > 0 else named


def _next_command(line: LimitWait) -> str:
    if line.name.startswith(BLOCK):
        return "See them: relet routines ls"
    if line.budgets:
        key = f" --key {quote(line.key)}" if line.key else ""
        return f"Lift it: relet budgets lift {quote(line.budgets[0])}{key}"
    return f"See or change it: relet limits show {quote(line.name)}"


def _window_name(us: int) -> str:
    names = {1_000_000: "second", 60_000_000: "minute", 3_600_000_000: "hour", 86_400_000_000: "day"}
    return names.get(us) or format_us(us)


class Share(msgspec.Struct, frozen=True):
    """A job's tenant, and how many of that tenant's ready jobs are ahead of the job in the queue."""

    tenant: str
    weight: int
    ahead: int


def tenant_clause(share: Share | None) -> str:
    """Return a clause on how many jobs of the same tenant are ahead in the queue, or "" if the queue has no tenants."""
    if share is None:
        return ""
    tenant = f"from its own tenant {one_line(share.tenant)}" if share.tenant else "without a tenant, like this job"
    weight = f" (weight {share.weight})" if share.weight != 1 else ""
    own = {0: "none of them is", 1: "1 of them is"}.get(share.ahead, f"{share.ahead:,} of them are")
    return f", which tenants share; {own} {tenant}{weight}"


class TrippedBreaker(msgspec.Struct, frozen=True):
    """An open or half-open circuit breaker that blocks a job's task, its queue, or a call that the job makes."""

    name: str
    rule: BreakerRule
    status: BreakerFacts
    changed_by: str
    out: int
    """The number of trial calls that the half-open breaker has let through and that have not finished yet."""


def explain_breakers(breakers: Iterable[TrippedBreaker], now: int) -> Iterator[str]:
    """Yield a sentence for each breaker that blocks the job: when and why it opened, and when it allows a trial run."""
    for breaker in breakers:
        status = breaker.status
        name = one_line(breaker.name)
        since = f" since {format_time(status.opened_at)}" if status.opened_at is not None else ""
        person = "" if breaker.changed_by == AUTOMATIC else f" by {one_line(breaker.changed_by)}"
        state = status.state(now)
        yield (
            f"Breaker {name} is "
            f"{'half-open' if state is BreakerState.HALF_OPEN else 'open'}{person}{since}{_breaker_reason(status)}: "
            f"{_recovery_phrase(breaker, state, now)}. See it: relet breakers show {quote(breaker.name)}; "
            f"close it: relet breakers close {quote(breaker.name)}"
        )


def explain_postponement(name: str, not_closed: Iterable[TrippedBreaker]) -> Iterator[str]:
    """Yield a sentence that tells the user why a job was postponed.

    `name` is the customer pause or throttle, circuit breaker or chunk that postponed the job, or empty if none did.
    Breakers that are still open or half-open (`not_closed`) are left to `explain_breakers`.
    """
    if name.startswith(HOLD):
        yield (
            "Its customer is paused or throttled: it runs when the customer is resumed, or the rate admits it. "
            "See the affected customers: relet customers holds"
        )
    elif name.startswith(GROUP_PREFIX):
        yield "It starts sooner if its chunk fills up, or if the wait of an earlier item ends."
    elif name and name not in [breaker.name for breaker in not_closed]:
        yield (
            f"Breaker {one_line(name)}, which postponed it, is closed: a live worker makes it due within a second. "
            f"See it: relet breakers show {quote(name)}"
        )


def _breaker_reason(status: BreakerFacts) -> str:
    return in_parentheses(": ".join(filter(None, (status.because, status.error))))


def _recovery_phrase(breaker: TrippedBreaker, state: BreakerState, now: int) -> str:
    probe_at = breaker.status.probe_at
    probes = breaker.rule.probes
    if probe_at is None:
        return "nothing runs until it is closed manually"
    if state is BreakerState.OPEN:
        return f"it tries again at {format_time(probe_at)} (in {format_us(probe_at - now)})"
    if breaker.out:
        return (
            f"{breaker.out} of {probes} trial {'run is' if probes == 1 else 'runs are'} in progress, and success "
            "closes it"
        )
    return f"the next {'job' if probes == 1 else f'{probes} jobs'} will run as a trial"
