"""Enforce per-key concurrency and rate limits, such as "two jobs at a time for each customer".

A job stays in the state `waiting` until its limits admit it. It then becomes ready and holds a "slot", a reservation of
capacity, in each limit. When the job is no longer ready or running, the slot goes to the next waiting job. A "gate" is
one key of one limit, such as one customer.

The functions are generators that yield SQL statements and do no I/O. They run at the end of `consequences`, which
applies the effects of job state changes. If slots are only being freed, the faster `hand_over` is tried first.

To avoid deadlocks, a transaction handles all its jobs together and locks in this order: the jobs' state rows, the limit
rules, then all gates at once, sorted by name and key.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from relet.job.job import Flag
from relet.job.keyed_limits import (
    FOREVER,
    Candidate,
    Decision,
    GateKey,
    KeyedLimit,
    ahead_if_resuming,
    decide,
    in_lock_order,
    waiting_position,
    weight,
)
from relet.job.limits import STEPS, LimitTally, QueueRule, Rate, decode_rates, default_rule
from relet.store.db.db_connection import Row
from relet.store.db.options import options_of
from relet.store.db.script import SqlScript, SqlStep
from relet.store.limits.shares import free_shared, newly_shared
from relet.store.port.values import LimitPause

_FAIR = int(Flag.FAIR)
_RESUMES = int(Flag.RESUMES)
MAX_WAITERS_CHECKED = 100
"""The most waiting jobs that one transaction checks for each key of a limit, such as one customer.

The next transaction checks the rest.
"""
EXTRA_WAITERS_CHECKED = 3
"""How many extra waiting jobs to check when a limit has room for more jobs.

If there is room for N, checking only N may not fill it. Some of them may have been postponed, or may be blocked by
another limit.
"""


class _Rule(NamedTuple):
    rule: QueueRule
    paused_until: int | None = None


class Admitted(NamedTuple):
    """The waiting jobs that one transaction has allowed to run under their concurrency or rate limits."""

    queues: Counter[str]
    """The number of jobs that their limits have admitted, by queue. Jobs admitted by the shortcut `hand_over` are not
    counted.
    """
    fair: list[bytes]
    """The ids of the jobs that passed their limits but are in a fair-share queue.

    The caller must still give them their places among the other tenants' jobs.
    """


def pass_gates(
    newcomers: Sequence[bytes],
    left: Sequence[bytes],
    due: Iterable[Row] = (),
    pauses: Sequence[LimitPause] = (),
    already_freed: Sequence[FreedSlot] = (),
) -> SqlScript[Admitted]:
    """Make as many waiting jobs ready as their per-key concurrency and rate limits allow.

    - `newcomers` are waiting jobs that nothing but their limits still blocks. The caller has locked them.
    - `left` are jobs whose capacity can go to other jobs. They are no longer ready or running, or no longer wait for a
      limit.
    - `due` are further (limit name, key) pairs whose waiting jobs must be checked.
    - `pauses` are limits to pause. They take effect before any job is admitted.
    - `already_freed` is capacity that the caller has freed itself. The caller has locked those limit keys.
    """
    to_check = dict.fromkeys(due, MAX_WAITERS_CHECKED)
    lock = _try_lock_gates if already_freed else _lock_gates
    if left and not (newcomers or to_check or pauses):
        vacated, unfilled = yield from hand_over(left)
        if vacated:
            to_check = {key: min(count + EXTRA_WAITERS_CHECKED, MAX_WAITERS_CHECKED) for key, count in unfilled.items()}
            lock = _try_lock_gates
            left = [job_id for job_id in left if job_id not in vacated]
    if not (newcomers or left or to_check or pauses or already_freed):
        return Admitted(Counter(), [])
    freed = [*already_freed, *(yield from _free_slots(sorted(left)))]
    new_candidates = yield from _read_newcomers(sorted(newcomers))
    for key, count in Counter(slot.key for slot in freed).items():
        to_check[key] = max(min(count + EXTRA_WAITERS_CHECKED, MAX_WAITERS_CHECKED), to_check.get(key, 0))
    waiters = yield from _read_waiters(to_check)
    keys = sorted({*to_check, *(key for candidate in (*new_candidates, *waiters) for key in _required_keys(candidate))})
    paused = {(pause.limit_name, pause.key) for pause in pauses}
    if not (keys or paused):
        return (yield from _write_decision(decide(new_candidates, {})))
    rules = yield from _lock_rules({name for name, _ in keys})
    locked = yield from lock(sorted({*keys, *paused}))
    if paused:
        yield SqlStep("run_pause_limit", [pause._asdict() for pause in sorted(pauses, key=lambda pause: pause[:2])])
        locked = yield from _lock_gates(keys)
    now = int((yield SqlStep("session_now", [{}], fetch=True))[0][0])
    yield from keep_tallies(freed, {name: stored.rule.rates for name, stored in rules.items()}, now)
    gates = yield from _read_usage(locked, rules, now)
    locked_waiters = yield from _lock_waiters(gates, to_check)
    new_candidates = [ahead_if_resuming(candidate, gates) for candidate in new_candidates]
    # A new job may already be listed among the jobs waiting for a limit, if its parent finished early. Keep each job
    # only once.
    candidates = {candidate.job_id: candidate for candidate in (*new_candidates, *locked_waiters)}
    decision = decide(list(candidates.values()), gates)
    admitted = yield from _write_decision(decision)
    yield from _write_next_checks(gates, locked)
    return admitted


def defer_admission(newcomers: Sequence[bytes], left: Sequence[bytes]) -> SqlScript[Admitted]:
    """Mark jobs so that the next `resolve_dependencies` updates their per-key limits. This avoids locking the limits
    now.

    `newcomers` are jobs that need capacity in a limit. `left` are jobs whose reserved capacity must be freed.
    """
    for name, job_ids in (("resolve_again", newcomers), ("slot_leave", left)):
        yield SqlStep(name, [{"job_id": job_id} for job_id in sorted(job_ids)])
    return Admitted(Counter(), [])


def free_marked(marked: Sequence[Row]) -> SqlScript[None]:
    """Free the capacity in per-key limits that `defer_admission` has marked for freeing.

    Each row of `marked` is one reservation: (limit name, key, job id). It is kept if the job has reserved it again
    since. The job's other reservations are kept too, because its key may have changed and it may already hold capacity
    under the new key.
    """
    yield from lock_gates_and_rules((name, key) for name, key, _ in marked)
    slots = [{"limit_name": name, "key": key, "job_id": job_id} for name, key, job_id in marked]
    rows = yield SqlStep("slot_free_marked", slots, fetch=True)
    freed = [FreedSlot((name, key), units, started_at) for name, key, units, started_at in rows]
    admitted = yield from pass_gates((), (), already_freed=freed)
    yield from free_shared(admitted.fair)


def lock_gates_and_rules(keys: Iterable[GateKey]) -> SqlScript[None]:
    """Lock these keys of concurrency or rate limits, so that no other transaction starts jobs under them.

    The limits' rules are locked too. The locks last until the commit.
    """
    ordered = sorted(set(keys))
    yield from _lock_rules({name for name, _ in ordered})
    yield from _lock_gates(ordered)


def _free_slots(left: Sequence[bytes]) -> SqlScript[list[FreedSlot]]:
    """Free the capacity that these jobs have reserved in their per-key limits, and return what was freed.

    A job without a reservation may have been waiting for one, and other jobs may be queued behind it. An entry of zero
    units is returned for each of its limit keys, so that the caller checks those other jobs too.
    """
    if not left:
        return []
    rows = yield SqlStep("slot_free", [{"job_id": job_id} for job_id in left], fetch=True)
    freed = [FreedSlot((name, key), units, started_at) for name, key, units, started_at, _ in rows]
    others = sorted(set(left) - {row[4] for row in rows})
    for _, options in (yield SqlStep("job_options", [{"job_id": job_id} for job_id in others], fetch=True)):
        freed += [FreedSlot((name, key), 0, None) for name, key, _ in options_of(options).gates]
    return freed


def _read_newcomers(newcomers: Sequence[bytes]) -> SqlScript[list[Candidate]]:
    rows = yield SqlStep("gate_candidates", [{"job_id": job_id} for job_id in newcomers], fetch=True)
    return [_candidate_from_row(row) for row in rows]


def _candidate_from_row(row: Row) -> Candidate:
    job_id, queue, rank, at_or_since, epoch, flags, due, options, name, key = row
    required = in_lock_order(options_of(options).gates)
    resumes = bool(flags & _RESUMES)
    if resumes:
        required = tuple((limit_name, limit_key, 0) for limit_name, limit_key, _ in required)
    if name is None:
        order = waiting_position(rank, at_or_since), job_id
        return Candidate(order, queue, required, epoch, bool(flags & _FAIR), bool(due), resumes=resumes)
    return Candidate((at_or_since, job_id), queue, required, epoch, bool(flags & _FAIR), bool(due), (name, key))


def _required_keys(candidate: Candidate) -> list[GateKey]:
    return [(name, key) for name, key, _ in candidate.asked]


def _key_params(keys: Iterable[GateKey]) -> list[dict[str, Any]]:
    return [{"limit_name": name, "key": key} for name, key in keys]


def _read_waiters(to_check: Mapping[GateKey, int]) -> SqlScript[list[Candidate]]:
    """Return the first jobs that wait for each (limit name, key) pair. `to_check` gives the number per pair.

    One extra job per pair is included, only to show which job is next.
    """
    rows = [{"limit_name": name, "key": key, "most": to_check[name, key] + 1} for name, key in sorted(to_check)]
    return [_candidate_from_row(row) for row in (yield SqlStep("gate_waiters", rows, fetch=True))]


def _lock_rules(names: Collection[str]) -> SqlScript[dict[str, _Rule]]:
    """Lock the rules of these limits against changes, and return them by name."""
    rows = yield SqlStep("gate_rules", [{"rule": name} for name in sorted(names)], fetch=True)
    stored_names = {name for name, *_ in rows}
    rules = {name: _Rule(rule) for name in names if (rule := default_rule(name)) is not None}
    unknown = [{"rule": name, "until_at": FOREVER} for name in sorted(set(names) - stored_names - rules.keys())]
    # A limit that is not declared yet has no row, so create and lock a placeholder. A concurrent declaration then waits
    # for this transaction, and sees the jobs that wait for the limit.
    if unknown:
        yield SqlStep("gate_unknown", unknown)
        rows += yield SqlStep("gate_rules", unknown, fetch=True)
    for name, concurrency, per_worker, rates, paused_until in rows:
        rules[name] = _Rule(QueueRule(concurrency, per_worker, decode_rates(rates)), paused_until)
    return rules


LockedGates = dict[GateKey, tuple[int | None, int | None]]
"""Maps each locked (limit name, key) pair to (the end of its pause, the next time to check its waiting jobs)."""


def _lock_gates(keys: Sequence[GateKey]) -> SqlScript[LockedGates]:
    """Lock the rows of these (limit name, key) pairs in the given order, creating any that are missing."""
    locked: LockedGates = {}
    missing = list(keys)
    while missing:  # Repeat until every row is locked, because a newly inserted row may be pruned before it is locked.
        for name, key, paused_until, line_at in (yield SqlStep("gate_lock", _key_params(missing), fetch=True)):
            locked[name, key] = (paused_until, line_at)
        missing = [key for key in keys if key not in locked]
        yield SqlStep("gate_new", _key_params(missing))
    return locked


def _try_lock_gates(keys: Sequence[GateKey]) -> SqlScript[LockedGates]:
    """Lock the rows of these (limit name, key) pairs, skipping any that another transaction has locked.

    Use this instead of `_lock_gates` if the transaction has already locked some such rows. They must be locked in
    sorted order, so waiting for more of them could deadlock.
    """
    yield SqlStep("gate_new", _key_params(keys))
    rows = yield SqlStep("gate_try_lock", _key_params(keys), fetch=True)
    return {(name, key): (paused_until, line_at) for name, key, paused_until, line_at in rows}


def _read_usage(locked: LockedGates, rules: Mapping[str, _Rule], now: int) -> SqlScript[dict[GateKey, KeyedLimit]]:
    """Return the current state of each locked (limit name, key) pair: its reserved capacity, rate counters and pause."""
    keys = sorted(locked)
    counted = [key for key in keys if rules[key[0]].rule.concurrency is not None]
    slots = {(name, key): count for name, key, count in (yield SqlStep("gate_slots", _key_params(counted), fetch=True))}
    tallies = yield from tallies_at({key: rules[key[0]].rule for key in keys}, now)
    gates: dict[GateKey, KeyedLimit] = {}
    for key in keys:
        rule, paused_until = rules[key[0]]
        until = max((at for at in (paused_until, locked[key][0]) if at is not None), default=None)
        gates[key] = KeyedLimit(key, rule, now, until, slots.get(key, 0), tallies[key])
    return gates


def tallies_at(rules: Mapping[GateKey, QueueRule], now: int) -> SqlScript[defaultdict[GateKey, list[LimitTally]]]:
    """Return how many jobs have started recently under each (limit name, key) pair, for checking its rate limits.

    A job that has passed the limit but has not started yet counts as if it started now.
    """
    rated = _key_params(key for key, rule in rules.items() if rule.rates)
    tallies = defaultdict[GateKey, list[LimitTally]](list)
    for name, key, *tally in (yield SqlStep("gate_tallies", rated, fetch=True)):
        tallies[name, key].append(LimitTally(*tally))
    for name, key, units, at in (yield SqlStep("gate_starts", rated, fetch=True)):
        for rate in rules[name, key].rates if units else ():
            tallies[name, key].append(
                LimitTally(rate.window_us, rate.step(now if at is None else at), weight(rate, units))
            )
    return tallies


def _lock_waiters(gates: Mapping[GateKey, KeyedLimit], to_check: Mapping[GateKey, int]) -> SqlScript[list[Candidate]]:
    """Lock and return the first jobs that wait for each (limit name, key) pair, as candidates for becoming ready.

    `to_check` gives the number of jobs per pair. The job that comes after them is stored in `KeyedLimit.behind`.
    """
    waiters_by_key: dict[GateKey, list[Candidate]] = defaultdict(list)
    for candidate in (yield from _read_waiters({key: to_check.get(key, 0) for key in gates})):
        if candidate.at is not None:
            waiters_by_key[candidate.at].append(candidate)
    considered: list[Candidate] = []
    for key, waiters in waiters_by_key.items():
        count = to_check.get(key, 0)
        considered += waiters[:count]
        gates[key].behind = waiters[count] if len(waiters) > count else None
    if not considered:
        return []
    ids = sorted(candidate.job_id for candidate in considered)
    locked_ids = {
        job_id for (job_id,) in (yield SqlStep("gate_waiter_lock", [{"job_id": job_id} for job_id in ids], fetch=True))
    }
    for candidate in considered:
        if candidate.at is not None and candidate.job_id not in locked_ids:
            gates[candidate.at].busy = True
    return [candidate for candidate in considered if candidate.job_id in locked_ids]


def _write_decision(decision: Decision) -> SqlScript[Admitted]:
    """Write the result of checking waiting jobs against their per-key limits.

    Admitted jobs get their capacity reserved, and postponed jobs are rescheduled. For every other job, the limit and
    key that it is waiting for are recorded.
    """
    slots = [
        {"limit_name": name, "key": key, "job_id": candidate.job_id, "units": units, "epoch": candidate.epoch}
        for candidate in decision.passed
        for name, key, units in candidate.asked
    ]
    yield SqlStep("slot_take", slots)
    fair = {candidate.job_id for candidate in decision.passed if candidate.fair}
    fair |= yield from newly_shared(candidate.job_id for candidate in decision.passed if not candidate.fair)
    plain = [candidate for candidate in decision.passed if candidate.job_id not in fair]
    for name, candidates in (("free_postponed", decision.deferred), ("free_ready", plain)):
        if rows := [{"job_id": candidate.job_id} for candidate in candidates]:
            yield SqlStep(name, rows)
            yield SqlStep("free_waiting", rows)
    lined = [
        {"job_id": candidate.job_id, "limit_name": name, "key": key, "line_place": candidate.order[0]}
        for candidate, (name, key) in sorted(decision.requeued, key=lambda lined: lined[0].job_id)
    ]
    yield SqlStep("gate_waiter_set", lined)
    return Admitted(Counter(candidate.queue for candidate in decision.passed), sorted(fair))


def _write_next_checks(gates: Mapping[GateKey, KeyedLimit], locked: LockedGates) -> SqlScript[None]:
    """Store when to recheck the jobs that wait for each (limit name, key) pair, if that time has changed."""
    rows = [
        {"limit_name": name, "key": key, "line_at": -1 if gate.next_at is None else gate.next_at}
        for (name, key), gate in sorted(gates.items())
        if gate.next_at != locked[name, key][1]
    ]
    yield SqlStep("gate_next", rows)


class FreedSlot(NamedTuple):
    """The capacity in a per-key concurrency or rate limit that a job has just given up."""

    key: GateKey
    units: int
    started_at: int | None


def hand_over(left: Sequence[bytes]) -> SqlScript[tuple[set[bytes], dict[GateKey, int]]]:
    """Pass the limit capacity that the jobs in `left` no longer need directly to the next waiting jobs.

    This is a fast path for per-key limits. It applies only if a job has exactly one reservation, and the next waiting
    job needs nothing else. The affected limit keys stay locked.

    Returns two values. The first is the ids of the jobs whose capacity was freed. The second is the capacity that could
    not be passed on, by (limit name, key). It needs the full check in `pass_gates`.
    """
    rows = yield SqlStep("slot_vacate", [{"job_id": job_id} for job_id in left], fetch=True)
    if not rows:
        return set(), {}
    if rated := [row for row in rows if row[4] is not None]:
        rates = {name: decode_rates(text) for name, text in {(row[0], row[4]) for row in rated}}
        slots = [FreedSlot((name, key), units, started_at) for name, key, _, units, _, _, started_at in rated]
        yield from keep_tallies(slots, rates, rated[0][5])
    freed = Counter([row[:2] for row in rows])
    gates = [{"limit_name": name, "key": key, "most": count} for (name, key), count in freed.items()]
    first_waiters = yield SqlStep("gate_refill", gates, fetch=True)
    unfilled = {(name, key): freed[name, key] for name, key, _, _, fits in first_waiters if not fits}
    if taken := [
        {"limit_name": name, "key": key, "job_id": job_id, "units": 1, "epoch": epoch}
        for name, key, job_id, epoch, _ in first_waiters
        if (name, key) not in unfilled
    ]:
        yield SqlStep("slot_take", taken)
        yield from make_ready([job_id for name, key, job_id, *_ in first_waiters if (name, key) not in unfilled])
    return {row[2] for row in rows}, unfilled


def keep_tallies(slots: Sequence[FreedSlot], rates: Mapping[str, Sequence[Rate]], now: int) -> SqlScript[None]:
    """Keep counting jobs against their rate limits after they have given up their reservations in those limits.

    A job's start counts for the limit's whole time window. Its start time is therefore moved from the freed reservation
    (`slots`) to the limit's counters.
    """
    units: Counter[Row] = Counter()
    for (name, key), slot_units, started_at in slots:
        for rate in rates[name]:
            if slot_units and started_at is not None and now - started_at <= 2 * rate.window_us:
                units[name, key, rate.window_us, rate.step(started_at)] += weight(rate, slot_units)
    if not units:
        return
    names = ("limit_name", "key", "window_us", "step")
    rows = [dict(zip(names, counter_key, strict=True)) | {"units": units[counter_key]} for counter_key in sorted(units)]
    counters = yield SqlStep("tally_increment", rows, fetch=True)
    # Delete expired rate counters only when a new time bucket has just begun, and not on every write.
    windows = sorted({row[:3] for row in counters if row[4] == units[row[:4]]})
    old = [
        dict(zip(names, counter_key, strict=False)) | {"first_step": step - STEPS, "last_step": step + STEPS}
        for counter_key in windows
        for step in [now * STEPS // counter_key[2]]
    ]
    yield SqlStep("tally_prune", old)


def make_ready(job_ids: Sequence[bytes]) -> SqlScript[None]:
    """Move jobs from the table `waiting` to `ready`, in the given order. Nothing may be blocking them any more.

    This is used on SQLite only, for jobs whose turn has come under an order key or a per-key limit. On PostgreSQL, the
    statement that finds such jobs also makes them ready.
    """
    ((last,),) = yield SqlStep("seq_reserve", [{"count": len(job_ids)}], fetch=True)
    placed = [{"job_id": job_id, "seq": seq} for seq, job_id in enumerate(job_ids, last - len(job_ids) + 1)]
    yield SqlStep("order_ready", placed)
    yield SqlStep("free_waiting", placed)
