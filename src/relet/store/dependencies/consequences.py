"""Update everything else that is affected when a job changes its state.

When a job ends, that can affect:
- the jobs that depend on it (its children), and its batch,
- the schedule that created it, and the webhook URL that it names,
- the next job with the same order key, since such jobs run one at a time,
- the jobs that wait for capacity in the same per-key concurrency or rate limit.

A job's `Flag` bits tell which of these apply, and no work is done for the others. The functions here are generators
that yield SQL statements and do no I/O. They run in the transaction that changed the job's state, which may be on the
application's own connection.

To avoid deadlocks, locks are taken in this order, each kind sorted by id or name: the changed jobs' state rows,
batches, children, dependencies (table `edge`), schedules, order keys, limit rules, limit keys (table `gate`), tenants
(table `share`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from relet.job.dependencies import satisfied
from relet.job.firing import RECHECK_DELAY_US
from relet.job.job import Flag
from relet.job.run_stats import RunResult
from relet.job.settlement import Settle
from relet.job.state import State
from relet.store.db.db_connection import Row
from relet.store.db.options import options_of
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies import order_keys, undo_keys
from relet.store.limits.keyed_limits import defer_admission, pass_gates
from relet.store.limits.shares import free_shared, newly_shared
from relet.store.port.values import LimitPause

FAILED = "failed"
"""The outcome of a finished batch in which at least one job is dead or was cancelled."""
RETRYABLE = "retryable"
"""The outcome of a batch that has failed, but could still succeed if its dead jobs were retried.

A job that depends on the batch keeps waiting if it has the option `hold`, which means "wait for a retry". All other
dependent jobs treat the batch as failed.
"""
GONE = "gone"
"""The outcome recorded for a parent that no longer exists in the store."""
DELETED = "deleted"
"""The outcome recorded for a parent that was deleted from the dead letters and so can never be retried."""

MAX_CHILDREN_NOTIFIED = 500
"""The most dependent jobs (children) that one transaction updates when the jobs that they wait for end.

There is one exception. Children that wait for the first failure in a batch are updated first, and all at once.
"""
FAILURE = "failure"
"""The outcome reported for a batch that is still running although one of its jobs has failed.

It is delivered only to dependent jobs that are set to run when the batch fails, of which there are usually few.
"""

_SCHEDULE_STATEMENTS = {
    State.SUCCEEDED: "schedule_succeeded",
    State.DEAD: "schedule_failed",
    State.CANCELLED: "schedule_cancelled",
}

CONSEQUENCE_FLAGS = int(Flag.PARENT | Flag.BATCH | Flag.FIRED | Flag.GATED | Flag.NOTIFY | Flag.ORDERED | Flag.UNDO)
"""The job flags which mean that more work is needed when the job ends, such as releasing its children.

A job with none of them affects nothing else.
"""

ADMISSION_FLAGS = int(Flag.GATED | Flag.ORDERED)
"""The job flags for "has a per-key limit" and "must run in order with other jobs". They are set at enqueue.

They are a subset of `CONSEQUENCE_FLAGS`. When a job that has no other flags ends, the only extra work is to let the
next waiting job proceed.
"""

_FAIR = int(Flag.FAIR)
_GATED = int(Flag.GATED)
_ORDERED = int(Flag.ORDERED)
_KEY_FLAGS = int(Flag.UNIQUE | Flag.ORDERED)
_UNDO = int(Flag.UNDO)
_FLAGS_EXCEPT_ORDERED = CONSEQUENCE_FLAGS & ~_ORDERED
_KEEPS_SLOTS = (State.READY, State.RUNNING, State.WAITING)
"""The new job states that free no capacity in a per-key concurrency limit.

A ready or running job still counts against its limits, and a waiting job does not count yet.
"""


class Moved(NamedTuple):
    """A state change of a job: its id, the flags that it had before, and its new state.

    The new state `waiting` has a special meaning here: the job's dependencies are met, but it cannot become ready
    directly. It must first pass its per-key limits, or be given its place among other tenants' jobs in a fair-share
    queue.
    """

    job_id: bytes
    flags: int
    to: State


def consequences(
    moves: Iterable[Moved], due: Iterable[Row] = (), pauses: Sequence[LimitPause] = (), *, later: bool = False
) -> SqlScript[Counter[str]]:
    """Update the other jobs that are affected by these state changes of jobs.

    First, dependent jobs are released or cancelled. A cancellation can in turn affect further jobs. Next, jobs that
    wait for a per-key limit are admitted if there is capacity now. Last, jobs in fair-share queues are given their
    places in the queue. Returns the number of jobs that the limits admitted, by queue.

    `due` lists further (limit name, key) pairs to check, and `pauses` lists limits to pause. With `later`, checking the
    limits is left to the next `resolve_dependencies`. Use that if the caller still has to lock more jobs, or if the
    transaction may stay open for long.
    """
    pending = list(moves)
    fired: list[Moved] = []
    to_notify: list[Moved] = []
    unblocked: list[Moved] = []
    ordered: list[Moved] = []
    left: list[bytes] = []
    successors: undo_keys.Successors = {}
    fan_out = ChildFanOut()
    while pending:
        unblocked += [moved for moved in pending if moved.to is State.WAITING]
        left += [moved.job_id for moved in pending if moved.flags & _GATED and moved.to not in _KEEPS_SLOTS]
        ordered += [moved for moved in pending if moved.flags & _ORDERED and moved.to.ended]
        ended = [moved for moved in pending if moved.flags & _FLAGS_EXCEPT_ORDERED and moved.to.ended]
        fired += [moved for moved in ended if moved.flags & Flag.FIRED]
        to_notify += [moved for moved in ended if moved.flags & Flag.NOTIFY]
        if undos := sorted(moved.job_id for moved in ended if moved.flags & Flag.UNDO and moved.to is State.CANCELLED):
            yield SqlStep("undo_abandoned", [{"job_id": job_id} for job_id in undos])
        closed, failing = yield from _count_in_batches([moved for moved in ended if moved.flags & Flag.BATCH])
        parents = {moved.job_id: moved.to.value for moved in ended if moved.flags & Flag.PARENT}
        if parents and (flows := [moved.job_id for moved in ended if _is_failed_flow_with_keys(moved)]):
            successors |= yield from undo_keys.inherit_keys(flows)
        pending = (
            (yield from notify_children(parents | closed, failing, fan_out)) if parents or closed or failing else []
        )
    yield from _update_schedules(fired)
    if to_notify:
        yield SqlStep(
            "outbox_notify", [{"job_id": job_id, "event": f"job.{to}"} for job_id, _, to in sorted(to_notify)]
        )
    # Jobs with the same order key run one at a time, so release the next one. With `later`, periodic maintenance does
    # that instead.
    if ordered and not later:
        unblocked += yield from _advance_order_keys(ordered, successors)
    return (yield from _admit(unblocked, left, due, pauses, later=later))


def _is_failed_flow_with_keys(moved: Moved) -> bool:
    return bool(moved.to is not State.SUCCEEDED and moved.flags & Flag.FLOW and moved.flags & _KEY_FLAGS)


def admission_flags_of(flag_values: Collection[int]) -> int:
    """Return the flags of `ADMISSION_FLAGS` that occur in any of these flag values."""
    return sum(flag for flag in (_GATED, _ORDERED) if any(flags & flag for flags in flag_values))


def admit_successors(successes: Sequence[Settle]) -> SqlScript[None]:
    """Release the jobs that were waiting for these successful jobs to get out of their way.

    A released job is either the next one with the same order key, or was waiting for capacity in a per-key limit. This
    is a faster form of `consequences` for jobs whose end has no other effects.
    """
    heads = yield from order_keys.leave([settle.job_id for settle in successes if settle.flags & _ORDERED])
    unblocked = (yield from release_jobs(heads)) if heads else []
    yield from _admit(unblocked, [settle.job_id for settle in successes if settle.flags & _GATED])


def _admit(
    unblocked: Sequence[Moved],
    left: Sequence[bytes],
    due: Iterable[Row] = (),
    pauses: Sequence[LimitPause] = (),
    *,
    later: bool = False,
) -> SqlScript[Counter[str]]:
    """Make jobs ready whose dependencies are met, as far as their per-key limits allow.

    Jobs in fair-share queues are also given their places among the other tenants' jobs. `left` lists jobs that no
    longer use capacity in their limits. Returns the number of jobs that the limits admitted, by queue.
    """
    newcomers = [moved.job_id for moved in unblocked if moved.flags & _GATED]
    admission = defer_admission(newcomers, left) if later else pass_gates(newcomers, left, due, pauses)
    passed = yield from admission
    yield from free_shared([*(moved.job_id for moved in unblocked if not moved.flags & _GATED), *passed.fair])
    return passed.queues


def _advance_order_keys(ended: Sequence[Moved], successors: undo_keys.Successors) -> SqlScript[list[Moved]]:
    """Release the next job after each of these ended jobs, among jobs that run one at a time by order key.

    If an ended job is a flow that must be rolled back, the job that rolls it back goes next, as given in `successors`.
    Returns the released jobs that cannot become ready directly, because they have per-key limits or are in a fair-share
    queue.
    """
    if undos := [moved.job_id for moved in ended if moved.flags & _UNDO and moved.to is not State.DEAD]:
        successors = successors | (yield from undo_keys.blocking_flows(undos))
    if successors:
        yield from undo_keys.pass_lines(successors, [moved.job_id for moved in ended])
    done = [moved.job_id for moved in ended if moved.to is not State.DEAD]
    done += yield from order_keys.continuing([moved.job_id for moved in ended if moved.to is State.DEAD])
    heads = yield from order_keys.leave(done)
    return (yield from release_jobs(heads)) if heads else []


def notify_children(
    outcomes: Mapping[bytes, str], failing: Sequence[bytes] = (), fan_out: ChildFanOut | None = None
) -> SqlScript[list[Moved]]:
    """Pass the outcomes of ended jobs and batches to the jobs that depend on them (their children).

    `failing` lists batches that are still running but have had a failure. Very many children are handled in chunks (see
    `ChildFanOut`).

    Returns the state changes that the caller must process further. These are the children that were cancelled, and the
    released children that have per-key limits or are in a fair-share queue.
    """
    waiting, unfinished_parents = yield from (fan_out or ChildFanOut()).take_chunk(outcomes, failing)
    if not waiting:
        return []
    flags = yield from lock_children(child for child, _ in waiting)
    ended = [{"parent_id": p, "outcome": outcomes[p]} for p in sorted(outcomes) if p not in unfinished_parents]
    edges = yield SqlStep("edge_end", ended, fetch=True)
    edges += yield from record_outcomes([(child, p, outcomes[p]) for child, p in waiting if p in unfinished_parents])
    edges += yield from _fetch("edge_fail", "parent_id", sorted(failing))
    return (yield from apply_ended_edges(edges, flags))


def record_outcomes(ends: Iterable[tuple[bytes, bytes, str]]) -> SqlScript[list[Row]]:
    """Store the outcomes of parent jobs in the table `edge`, which has one row for each dependency.

    `ends` holds (child, parent, outcome) tuples. Returns the rows that had no outcome before.
    """
    rows = [{"child_id": child, "parent_id": parent, "outcome": outcome} for child, parent, outcome in sorted(ends)]
    return (yield SqlStep("edge_end_one", rows, fetch=True))


def lock_children(children: Iterable[bytes], name: str = "waiting_lock") -> SqlScript[dict[bytes, int]]:
    """Lock the jobs that are still waiting, and return their flags by job id."""
    rows = yield from _fetch(name, "job_id", sorted(set(children)))
    return dict(rows)  # type: ignore[arg-type]  # two columns


def apply_ended_edges(edges: Sequence[Row], flags: dict[bytes, int]) -> SqlScript[list[Moved]]:
    """Release or cancel child jobs whose parents have just ended.

    Each of `edges` is one dependency: (child, parent, required outcome, actual outcome). Returns the children that were
    cancelled, and the released children that cannot become ready directly, because they have per-key limits or are in a
    fair-share queue.
    """
    if not edges:
        return []
    done = Counter(child for child, *_ in edges)
    late = done.keys() - flags.keys()
    if late:  # These children are not locked yet, because their dependencies were committed after the first query.
        flags = flags | (yield from lock_children(late))
    failed = {child: (parent, outcome) for child, parent, need, outcome in edges if not satisfied(need, outcome)}
    merged = sorted(child for child in failed if flags.get(child, 0) & Flag.MERGED)
    # Several enqueue calls with the same unique key may have been merged into one job, each with its own parents. That
    # job still runs if the parents of at least one call have not failed.
    for (child,) in (yield from _fetch("edge_has_viable_call", "job_id", merged)):
        del failed[child]
    still_viable = [child for child in sorted(done) if child in flags and child not in failed]
    rows = [{"job_id": child, "done": done[child]} for child in still_viable]
    counted = yield SqlStep("waiting_count", rows, fetch=True)
    free = yield from release_jobs({child: flags[child] for child, open_edges in counted if open_edges <= 0})
    return free + (yield from _skip({child: failed[child] for child in sorted(failed) if child in flags}, flags))


def release_jobs(children: Mapping[bytes, int]) -> SqlScript[list[Moved]]:
    """Move jobs whose dependencies are met from `waiting` to `scheduled` or `ready`.

    `children` maps job ids to flags. Jobs that have per-key limits or are in a fair-share queue stay in `waiting` and
    are returned. The caller must check their limits, or give them their places among the other tenants' jobs.
    """
    plain = [child for child in sorted(children) if not children[child] & (_FAIR | _GATED)]
    fair = yield from newly_shared(plain)
    if rows := [{"job_id": child} for child in plain if child not in fair]:
        for name in ("free_scheduled", "free_ready", "free_waiting"):
            yield SqlStep(name, rows)
    special = [child for child in children if children[child] & (_FAIR | _GATED)]
    return [Moved(child, children[child], State.WAITING) for child in (*special, *sorted(fair))]


def stop_waiting(children: Iterable[bytes]) -> SqlScript[None]:
    """Clean up after jobs that end while waiting: remove their unique keys, cancel requests and `waiting` rows, and
    close their dependencies on parents.
    """
    rows = [{"job_id": child} for child in children]
    for name in ("cancel_unique", "erase_control", "free_waiting", "edge_close_all"):
        yield SqlStep(name, rows)


def record_uncounted(ended: Iterable[tuple[bytes, RunResult]]) -> SqlScript[None]:
    """Record jobs that ended outside of a worker, so that a maintenance task adds them to the statistics later.

    This only inserts rows, so it blocks no other transaction.
    """
    yield SqlStep("uncounted_add", [{"job_id": job_id, "came": result.value} for job_id, result in ended])


def _skip(failed: Mapping[bytes, tuple[bytes, str]], flags: Mapping[bytes, int]) -> SqlScript[list[Moved]]:
    """Cancel the children whose dependency has failed, and return their state changes."""
    # The job that undoes a flow's steps is internal, so delete an unneeded one instead of cancelling it.
    if unneeded := [{"job_id": child} for child in failed if flags[child] & Flag.UNDO]:
        for name in ("free_waiting", "erase_edges", "erase_control", "erase_flow", "erase_job"):
            yield SqlStep(name, unneeded)
        failed = {child: why for child, why in failed.items() if not flags[child] & Flag.UNDO}
    if not failed:
        return []
    rows = [{"job_id": child, "error": _skip_message(*why)} for child, why in failed.items()]
    yield SqlStep("skip_finished", rows)
    yield from stop_waiting(failed)
    yield from record_uncounted((child, RunResult.CANCELLED) for child in failed)
    return [Moved(child, flags[child], State.CANCELLED) for child in failed]


def _skip_message(parent: bytes, outcome: str) -> str:
    return f"skipped: its dependency {UUID(bytes=parent)} {_OUTCOME_TEXTS.get(outcome, f'ended as {outcome}')}"


_OUTCOME_TEXTS = {
    GONE: "no longer exists",
    DELETED: "was deleted from the dead letters",
    FAILED: "ended with failures",
    State.SUCCEEDED: "ended without a failure",
    State.CANCELLED: "was cancelled",
    State.DEAD: "is dead",
}


def _count_in_batches(ended: Sequence[Moved]) -> SqlScript[tuple[dict[bytes, str], list[bytes]]]:
    """Update the counters of the batches to which these ended jobs belong.

    If a job was started by a flow, its outcome is also passed to that flow. Returns two values: the outcome of each
    batch that is now complete, and the ids of the batches that are still running but have just had a failure.
    """
    if not ended:
        return {}, []
    option_rows = yield from _fetch("job_options", "job_id", [moved.job_id for moved in ended])
    options = {job_id: options_of(text) for job_id, text in option_rows}
    if flows := {
        job_id: bytes.fromhex(job_options.flow) for job_id, job_options in sorted(options.items()) if job_options.flow
    }:
        answered = set(
            (yield SqlStep("step_answer_child", [{"child_id": child, "job_id": child} for child in flows], fetch=True))
        )
        if retried := [
            {"child_id": child, "job_id": flow} for child, flow in flows.items() if (child,) not in answered
        ]:
            yield SqlStep("step_answer_again", retried)
    batches = {job_id: job_options.batch for job_id, job_options in options.items()}
    counts: dict[bytes, Counter[State]] = {}
    for moved in ended:
        batch = batches.get(moved.job_id)
        if batch is not None:
            counts.setdefault(bytes.fromhex(batch), Counter())[moved.to] += 1
    rows = [
        {
            "batch_id": batch,
            "done": count.total(),
            "succeeded": count[State.SUCCEEDED],
            "dead": count[State.DEAD],
            "cancelled": count[State.CANCELLED],
        }
        for batch, count in sorted(counts.items())
    ]
    counted = yield SqlStep("batch_count", rows, fetch=True)
    closed = yield from close_batches([batch for batch, open_jobs, _ in counted if open_jobs <= 0])
    newly_failed = {batch for batch, count in counts.items() if count[State.DEAD] or count[State.CANCELLED]}
    return closed, [batch for batch, *_ in counted if batch in newly_failed and batch not in closed]


def _update_schedules(fired: Sequence[Moved]) -> SqlScript[None]:
    """Record the outcome of each of these ended jobs on the schedule that created it, if that schedule still exists."""
    if not fired:
        return
    rows = [{"job_id": moved.job_id, "outcome": moved.to.value} for moved in sorted(fired)]
    firings = yield SqlStep("firing_end", rows, fetch=True)
    for name, job_id, outcome in sorted(firings):
        row = {"schedule": name, "job_id": job_id, "again_us": RECHECK_DELAY_US}
        for statement in (_SCHEDULE_STATEMENTS[State(outcome)], "schedule_replace"):
            yield SqlStep(statement, [row])


def close_batches(batches: Sequence[bytes]) -> SqlScript[dict[bytes, str]]:
    """Mark batches as complete if all their jobs have ended, and return the outcomes of those batches.

    A batch can complete a second time, after its dead jobs were retried. The new outcome then reaches only the
    dependent jobs that are still waiting for the batch.
    """
    rows = yield from _fetch("batch_close", "batch_id", sorted(batches))
    return {batch: batch_outcome(dead, given_up) for batch, dead, given_up in rows}


def batch_outcome(dead: int, given_up: int) -> str:
    """Return the outcome of a batch whose jobs have all ended.

    `dead` counts its dead jobs, which could still be retried. `given_up` is nonzero if a job can never succeed, because
    it was cancelled, or was deleted after it died.
    """
    if given_up:
        return FAILED
    return RETRYABLE if dead else State.SUCCEEDED.value


def _fetch(name: str, column: str, values: Sequence[bytes]) -> SqlScript[list[Row]]:
    return (yield SqlStep(name, [{column: value} for value in values], fetch=True))


class ChildFanOut:
    """Updates very many dependent jobs (children) in chunks, so that no transaction blocks other writers for long.

    One transaction updates at most `MAX_CHILDREN_NOTIFIED` children, however many parents end in it. Only children that
    wait for the first failure in a batch may exceed that number.

    The transaction that ends the parent handles the first chunk, and saves its progress in the table `crowd`. Later
    transactions continue from there, even after a crash. No child is updated twice, because its dependency row shows
    whether it already has the parent's outcome.
    """

    def __init__(self) -> None:
        self._remaining = MAX_CHILDREN_NOTIFIED

    def take_chunk(
        self, outcomes: Mapping[bytes, str], failing: Collection[bytes]
    ) -> SqlScript[tuple[list[Row], set[bytes]]]:
        """Choose which dependent jobs this transaction tells about their parents' outcomes.

        Returns the chosen (child, parent) pairs, and the parents that have children left over. For those parents, the
        progress is saved so that a later transaction can continue.
        """
        ends = {**outcomes, **dict.fromkeys(failing, FAILURE)}
        rows = [{"parent_id": p, "outcome": ends[p], "most": self._remaining + 1} for p in sorted(ends)]
        edges = yield SqlStep("edge_children", rows, fetch=True)
        if len(edges) <= self._remaining:
            self._remaining -= len(edges)
            return edges, set()
        chunk = self._first_chunk(edges, failing)
        self._remaining = max(0, self._remaining - len(chunk))
        past = {parent: bytes(16) for _, parent in edges} | {parent: child for child, parent in chunk}
        notified = Counter(parent for _, parent in chunk)
        totals = Counter(parent for _, parent in edges)
        unfinished = {parent for parent, count in totals.items() if notified[parent] < count}
        cursors: list[dict[str, Any]] = [
            {"parent_id": p, "past": past[p], "outcome": ends[p]} for p in sorted(unfinished)
        ]
        yield SqlStep("fan_out_add", cursors)
        return chunk, unfinished

    def _first_chunk(self, edges: list[Row], failing: Collection[bytes]) -> list[Row]:
        """Choose the (child, parent) dependencies to update now, when there are too many for one transaction.

        All children of the batches in `failing` are included, even beyond the limit. The remaining room goes first to
        the parents with the fewest children, with ties broken by id.
        """
        sizes = Counter(parent for _, parent in edges)
        order = sorted(edges, key=lambda edge: (edge[1] not in failing, sizes[edge[1]], edge[1], edge[0]))
        return order[: max(self._remaining, sum(sizes[parent] for parent in failing))]
