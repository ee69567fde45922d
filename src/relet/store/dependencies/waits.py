"""Detect dependency cycles, so that no change makes a job wait for itself.

These are all the ways of waiting:

- A job waits for its unfinished parents, which are jobs or batches.
- A duplicate job can wait for earlier jobs with its unique key. These become its parents after its enqueue.
- A run of a schedule can wait for another run of that schedule, which becomes its parent.
- A job with an order key waits for the earlier jobs with that key.
- A batch waits for its members.
- A flow waits for its child jobs.
- A flow waits for a job that holds the unique key of a child job that the flow wants to enqueue. The flow checks for a
  cycle each time it retries that enqueue.

Who checks for cycles:

- A new job needs no check here, because no stored job waits for it yet. `relet.job.dependencies` checks the jobs of one
  enqueue call against each other.
- Code that gives an existing job something more to wait for must call this module first.
- The retry of a dead job makes its changes first, and then calls `find_cycle` in the same transaction.
- A flow and a concurrent enqueue can create a cycle that neither sees. `jobs/flow_jobs.py` ends it later.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf

from relet.job.job import Options, options_of
from relet.store.db.db_connection import Row, SqlScript, SqlStep
from relet.store.dependencies.stored_keys import base_key, key_range

_LINE_START = -(2**62)
_LINE_END = 2**62

MoreWaits = Callable[[Collection[bytes]], SqlScript[set[bytes]]]
"""A callback that takes job ids and returns extra jobs that they wait for. It is used to detect dependency cycles."""


def waits_for(waiters: Collection[bytes], awaited: bytes, more_waits: MoreWaits | None = None) -> SqlScript[bool]:
    """Return whether any job or batch in `waiters` is the job `awaited`, or waits for it directly or indirectly."""
    return (yield from _Search({awaited}, more_waits=more_waits).starting_at(waiters))


def waits_for_any(waiters: Collection[bytes], awaited: Collection[bytes], max_depth: int) -> SqlScript[bool]:
    """Return whether any of these jobs waits for a job in `awaited`, through at most `max_depth` dependencies."""
    return (yield from _Search(awaited).starting_at(waiters, max_depth=max_depth))


def waits_apart_from_key(waiter: bytes, awaited: bytes) -> SqlScript[bool]:
    """Return whether `waiter` waits for `awaited` for any reason except being stored behind it under their unique key."""
    return (yield from _Search({awaited}, retried={awaited}).starting_at([waiter]))


def waits_for_dead_job(waiter: bytes, dead_job: bytes) -> SqlScript[bool]:
    """Return whether the job `waiter` depends, directly or indirectly, on a dead job that is being retried.

    The retry has just given `dead_job` its unique key back, so other jobs with that key now appear to wait for it. That
    alone does not count as a dependency.

    Any other dead job counts as waiting for the jobs that hold its unique key, because they prevent its retry. Otherwise
    two dead jobs could each prevent the retry of the other forever.
    """
    search = _Search({dead_job}, retried={dead_job}, more_waits=_holders_of_dead_jobs_keys)
    return (yield from search.starting_at([waiter]))


def _holders_of_dead_jobs_keys(job_ids: Collection[bytes]) -> SqlScript[set[bytes]]:
    """Return the unfinished jobs that have the same unique key as one of the dead jobs among `job_ids`."""
    dead = yield from _fetch("waits_dead_job", job_ids)
    ranges = [key_range(task, key) for task, options in dead if (key := options_of(options).unique) is not None]
    return {job_id for job_id, _ in (yield SqlStep("unique_runs", ranges, fetch=True))}


def line_waits_for(order_key: str, awaited: Collection[bytes]) -> SqlScript[bool]:
    """Return whether a new job with this order key would wait, even indirectly, for a job or batch in `awaited`."""
    return bool(awaited) and (yield from _Search(awaited).starting_at((), order_key))


def find_cycle(job_id: bytes) -> SqlScript[bytes | None]:
    """Check whether this job is part of a dependency cycle. Return the id of the next job in the cycle, or None.

    Use this for a change that could create a cycle in several ways: make the change, call this function, and roll back
    if it finds a cycle.
    """
    awaited = yield from _Search({job_id}).awaited_by([job_id])
    if awaited and (yield from _Search({job_id}, may_have_cycle=True).starting_at(awaited)):
        for other in sorted(awaited):
            if (yield from _Search({job_id}, may_have_cycle=True).starting_at([other])):
                return other
    return None


def would_wait_for_itself(job_id: bytes, options: Options, parents: Collection[bytes]) -> SqlScript[bool]:
    """Return whether making an existing job wait for `parents` would create a dependency cycle.

    A result of False remains valid until this transaction commits. Until then, any other transaction that could create
    such a cycle has to wait.
    """
    if job_id in parents:
        return True
    new_parents = yield from _without_parents_of(job_id, set(parents))
    if not new_parents:
        return False
    # A job that nothing waits for cannot be part of a cycle, so the search can be skipped.
    # Search anyway if a new parent has a unique key, because a concurrent duplicate could give it dependencies.
    may_be_awaited = options.order is not None or options.batch is not None or (yield from is_awaited(job_id, options))
    if not may_be_awaited and not (yield from _fetch("unique_key_of", new_parents)):
        return False
    if (yield from waits_for(new_parents, job_id)):
        return True
    return bool((yield SqlStep("waits_lock", [{}], fetch=True))) and (yield from waits_for(new_parents, job_id))


def is_awaited(job_id: bytes, options: Options) -> SqlScript[bool]:
    """Return whether anything is waiting for this job to end.

    That can be the flow that started it, a job that depends on it, or a job that depends on its batch. A job that
    is merely queued behind it under the same order key does not count.
    """
    if options.flow is not None:
        return True
    batches = [] if options.batch_id is None else [options.batch_id]
    return bool((yield from _fetch("edge_awaited", [job_id, *batches])))


class _Search:
    """A breadth-first search of the dependency graph of jobs and batches, for any of the `targets`."""

    def __init__(
        self,
        targets: Collection[bytes],
        retried: Collection[bytes] = (),
        more_waits: MoreWaits | None = None,
        *,
        may_have_cycle: bool = False,
    ) -> None:
        self._may_have_cycle = may_have_cycle
        self._more_waits = more_waits
        self._targets = set(targets)
        self._retried = set(retried)
        """The ids of the dead jobs that this transaction is retrying.

        The search normally assumes that a job waits for the older jobs with its unique key. It does not count such a
        wait for one of these jobs, because they got their keys back only through the retry.
        """
        self._target_positions: list[Row] | None = None
        self._searched_before: dict[str, int] = {}
        """For each order key, the position in its line below which the search has already visited all jobs."""
        self._unplaced: dict[bytes, str] | None = None

    def starting_at(
        self, waiters: Collection[bytes], order_key: str | None = None, max_depth: float = inf
    ) -> SqlScript[bool]:
        """Return whether any job in `waiters` waits, directly or indirectly, for a job in `self._targets`.

        With `order_key`, search as if `waiters` also contained a new job with that order key.
        """
        level = set(waiters)
        if order_key is not None:
            level |= yield from self._ahead_of_line_end(order_key)
        seen = set[bytes]()
        depth = 0
        while level and level.isdisjoint(self._targets):
            depth += 1
            if depth > max_depth:
                return False
            seen |= level
            if len(self._targets) == 1 and not self._may_have_cycle:
                level = yield from _without_parents_of(min(self._targets), level)
            level = (yield from self.awaited_by(level)) - seen
        return bool(level)

    def awaited_by(self, waiters: Collection[bytes]) -> SqlScript[set[bytes]]:
        """Return the jobs and batches that `waiters` directly wait for. This is one step of the search for a cycle.

        To save work, the result may omit jobs that cannot lead to a job in `self._targets`.
        """
        awaited: set[bytes] = {node for (node,) in (yield from _fetch("waits_directly", waiters))}
        awaited |= yield from _awaited_key_holders(waiters)
        if self._more_waits is not None:
            awaited |= yield from self._more_waits(waiters)
        positions = yield from _fetch("waits_position", waiters)
        awaited |= (yield from _earlier_duplicates([job_id for job_id, *_ in positions])) - self._retried
        for job_id, key, place in positions:
            if key is not None:
                awaited |= yield from self._ahead_of_position(key, place)
            elif unplaced_key := (yield from self._unplaced_jobs()).get(job_id):
                awaited |= yield from self._ahead_of_line_end(unplaced_key, job_id)
        return awaited

    def _ahead_of_position(self, key: str, place: int) -> SqlScript[set[bytes]]:
        """Return the jobs that are ahead of position `place` in this order key's line.

        Jobs that cannot add anything to the search are left out, such as those already visited.
        """
        start = self._searched_before.get(key, _LINE_START)
        if place <= start:
            return set()
        self._searched_before[key] = place
        if self._target_positions is None:
            self._target_positions = yield from _fetch("waits_position", self._targets)
        targets = {job_id for job_id, line, position in self._target_positions if line == key and position < place}
        if targets:
            return targets
        rows = yield SqlStep("waits_in_line", [{"key": key, "n": start, "place": place}], fetch=True)
        return {job_id for (job_id,) in rows}

    def _ahead_of_line_end(self, key: str, job_id: bytes | None = None) -> SqlScript[set[bytes]]:
        """Return the unvisited jobs that a new job with this order key would have to wait for.

        If this transaction has already inserted the new job, pass its id as `job_id`.
        """
        ahead = yield from self._ahead_of_position(key, _LINE_END)
        for other, other_key in (yield from self._unplaced_jobs()).items():
            if other == job_id:
                break
            if other_key == key:
                ahead.add(other)
        return ahead

    def _unplaced_jobs(self) -> SqlScript[dict[bytes, str]]:
        if self._unplaced is None:
            self._unplaced = {row[0]: row[1] for row in (yield SqlStep("waits_unplaced", [{}], fetch=True))}
        return self._unplaced


def _earlier_duplicates(job_ids: Collection[bytes]) -> SqlScript[set[bytes]]:
    """Return the earlier jobs that these jobs must wait for because they share a unique key.

    The jobs are looked up by their key, because the stored dependencies may be incomplete. For example, if A, B and C
    share a key, C waits for both A and B. But C's enqueue stores only "C waits for B", and "C waits for A" is added
    after the commit.
    """
    stored = sorted((task, key) for _, task, key in (yield from _fetch("unique_key_of", job_ids)))
    last_keys = {(task, base_key(key)): key for task, key in stored if key != base_key(key)}
    ranges = [key_range(task, base) | {"key_end": key} for (task, base), key in last_keys.items()]
    return {job_id for job_id, _ in (yield SqlStep("unique_runs", ranges, fetch=True))}


def _awaited_key_holders(flows: Collection[bytes]) -> SqlScript[set[bytes]]:
    """Return the jobs that hold the unique key of a child job that one of these flows wants to enqueue."""
    holders = {holder_id for (holder_id,) in (yield from _fetch("waits_refused_children", flows))}
    return {job_id for job_id, *_ in (yield from _fetch("unique_key_of", holders))}


def _without_parents_of(job_id: bytes, nodes: set[bytes]) -> SqlScript[set[bytes]]:
    """Return the ids in `nodes`, except for the direct parents of the job `job_id`.

    The search for a cycle asks which nodes wait for the job. Its parents cannot, because the job already waits for them
    and no cycle exists yet. Skipping them saves walking a long chain of jobs for each new dependency.
    """
    rows = [{"child_id": job_id, "parent_id": node} for node in sorted(nodes)]
    return nodes - {parent for (parent,) in (yield SqlStep("edge_open", rows, fetch=True))}


def _fetch(name: str, nodes: Iterable[bytes]) -> SqlScript[list[Row]]:
    return (yield SqlStep(name, [{"job_id": node} for node in sorted(nodes)], fetch=True))
