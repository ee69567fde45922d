"""Detect dependency cycles, so that no change makes a job wait for itself.

These are all the ways of waiting:
- A job waits for its unfinished parents, which are jobs or batches.
- A duplicate job can wait for earlier jobs with its unique key. These are stored as its parents.
- A job with an order key waits for the earlier jobs with that key.
- A batch waits for its members.
- A flow waits for its child jobs.
- A flow waits for a job that has the unique key that one of its child jobs needs. The flow checks for a cycle each time
  it tries again.

A new job cannot close a cycle, because nothing waits for it yet, and `relet.job.dependencies` checks the jobs of one
call against each other. Every change that makes an existing job wait for something more must call this module first.
The retry of a dead job instead calls `find_cycle` afterwards, in the same transaction.

The functions here are generators that yield SQL statements and do no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from relet.job.job import Options
from relet.job.steps import awaited_key_holder
from relet.store.db.db_connection import Row
from relet.store.db.script import SqlScript, SqlStep

_LINE_START = -(2**62)
_LINE_END = 2**62


def waits_for(waiters: Collection[bytes], awaited: bytes) -> SqlScript[bool]:
    """Return whether any of these jobs or batches is the job `awaited`, or waits for it directly or indirectly."""
    return (yield from _Search({awaited}).starting_at(waiters))


def line_waits_for(order_key: str, awaited: Collection[bytes]) -> SqlScript[bool]:
    """Return whether a new job with this order key would have to wait for one of the jobs or batches in `awaited`.

    The new job would wait for all earlier jobs with the key, and so also for everything that those wait for.
    """
    return bool(awaited) and (yield from _Search(awaited).starting_at((), order_key))


def find_cycle(job_id: bytes) -> SqlScript[bytes | None]:
    """Return a job that this job waits for and that in turn waits for this job, or None if there is none.

    Call this after a change that can create a cycle in several ways, and roll the change back if it has.
    """
    awaited = yield from _Search({job_id}).awaited_by([job_id])
    if awaited and (yield from waits_for(awaited, job_id)):
        for other in sorted(awaited):
            if (yield from waits_for([other], job_id)):
                return other
    return None


def would_wait_for_itself(job_id: bytes, options: Options, parents: Collection[bytes]) -> SqlScript[bool]:
    """Return whether adding these parents to an existing job would create a dependency cycle.

    If the answer is no, it stays true until this transaction commits, because other transactions that could complete a
    cycle are blocked until then.
    """
    if job_id in parents:
        return True
    new_parents = yield from _without_parents_of(job_id, set(parents))
    if not new_parents:
        return False
    # Skip the search if nothing can be waiting for this job. A parent with a unique key might be, because a concurrent
    # duplicate enqueue can add a dependency to that parent.
    may_be_awaited = options.order is not None or options.batch is not None or (yield from is_awaited(job_id, options))
    if not may_be_awaited and not (yield from _fetch("unique_key_of", new_parents)):
        return False
    if (yield from waits_for(new_parents, job_id)):
        return True
    return bool((yield SqlStep("waits_lock", [{}], fetch=True))) and (yield from waits_for(new_parents, job_id))


def is_awaited(job_id: bytes, options: Options) -> SqlScript[bool]:
    """Return whether a flow or a dependent job waits for this job, or a dependent job waits for its batch.

    Jobs that only run after this job because they share its order key do not count.
    """
    if options.flow is not None:
        return True
    batches = [] if options.batch is None else [bytes.fromhex(options.batch)]
    return bool((yield from _fetch("edge_awaited", [job_id, *batches])))


class _Search:
    """A breadth-first search of the dependency graph of jobs and batches, for any of the `targets`."""

    def __init__(self, targets: Collection[bytes]) -> None:
        self._targets = set(targets)
        self._target_positions: list[Row] | None = None
        self._searched_before: dict[str, int] = {}
        """For each order key, how far its jobs have been searched. All jobs before this position are done."""
        self._unplaced: dict[bytes, str] | None = None

    def starting_at(self, waiters: Collection[bytes], order_key: str | None = None) -> SqlScript[bool]:
        """Return whether any job in `waiters` waits, directly or indirectly, for one of the jobs that are searched for.

        If `order_key` is given, the same is checked for a new job that would run after all jobs with that key.
        """
        level = set(waiters)
        if order_key is not None:
            level |= yield from self._ahead_of_line_end(order_key)
        seen = set[bytes]()
        while level and level.isdisjoint(self._targets):
            seen |= level
            if len(self._targets) == 1:
                level = yield from _without_parents_of(min(self._targets), level)
            level = (yield from self.awaited_by(level)) - seen
        return bool(level)

    def awaited_by(self, waiters: Collection[bytes]) -> SqlScript[set[bytes]]:
        """Return the jobs and batches that `waiters` wait for directly, and that can lead to a target."""
        awaited: set[bytes] = {node for (node,) in (yield from _fetch("waits_directly", waiters))}
        awaited |= yield from _awaited_key_holders(waiters)
        for job_id, key, place in (yield from _fetch("waits_position", waiters)):
            if key is not None:
                awaited |= yield from self._ahead_of_position(key, place)
            elif unplaced_key := (yield from self._unplaced_jobs()).get(job_id):
                awaited |= yield from self._ahead_of_line_end(unplaced_key, job_id)
        return awaited

    def _ahead_of_position(self, key: str, place: int) -> SqlScript[set[bytes]]:
        """Return the jobs to search next. They have this order key, and run before position `place`.

        Only the jobs that are searched for, or that could lead to one of them, are included.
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
        """Return the jobs to search next. They would run before a new job with this order key.

        `job_id` is that new job, if this transaction has already written it.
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


def _awaited_key_holders(flows: Collection[bytes]) -> SqlScript[set[bytes]]:
    """Return the jobs that these flows are waiting for because of a unique key conflict.

    Each such job has the unique key of a child job that one of the flows wants to enqueue.
    """
    reasons = yield from _fetch("waits_refused_children", flows)
    holders = {holder for (reason,) in reasons if (holder := awaited_key_holder(reason))}
    return {job_id for job_id, *_ in (yield from _fetch("unique_key_of", holders))}


def _without_parents_of(job_id: bytes, nodes: set[bytes]) -> SqlScript[set[bytes]]:
    """Return `nodes` without the jobs that this job already depends on.

    Those cannot be waiting for this job, so the search for cycles can skip them. Otherwise it would walk a long chain
    of jobs again for each new dependency.
    """
    rows = [{"child_id": job_id, "parent_id": node} for node in sorted(nodes)]
    return nodes - {parent for (parent,) in (yield SqlStep("edge_open", rows, fetch=True))}


def _fetch(name: str, nodes: Iterable[bytes]) -> SqlScript[list[Row]]:
    return (yield SqlStep(name, [{"job_id": node} for node in sorted(nodes)], fetch=True))
