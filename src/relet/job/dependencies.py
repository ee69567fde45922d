"""Dependencies between jobs, where a child job waits for its parent jobs to finish.

The functions here sort new jobs for insertion, detect cycles, and decide whether a parent's outcome lets its child run.
This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from heapq import heappop, heappush
from uuid import UUID

from msgspec.structs import replace

from relet.errors import UsageError
from relet.job.job import NewJob, ParentEnd
from relet.job.state import State


def satisfied(need: str, outcome: str) -> bool:
    """Return whether a parent job's `outcome` lets its child run. `need` is the outcome that the child requires."""
    if need == ParentEnd.END:
        return True
    return (outcome == State.SUCCEEDED) is (need == ParentEnd.SUCCESS)


def parents_of(jobs: Sequence[NewJob]) -> set[bytes]:
    """Return the ids of all jobs and batches that these jobs depend on."""
    return {after.parent_id for job in jobs for after in job.after}


def mark_parents(jobs: Sequence[NewJob]) -> Sequence[NewJob]:
    """Set `is_parent` on each job that another job in the list depends on. Raises UsageError for a dependency cycle."""
    if not any(job.after for job in jobs):
        return jobs
    topological_order(jobs)
    parents = parents_of(jobs)
    return [_mark_parent(job, is_parent=job.id in parents) for job in jobs]


def _mark_parent(job: NewJob, *, is_parent: bool) -> NewJob:
    """Return the job with its dependencies deduplicated, and marked with whether other jobs depend on it."""
    after = tuple({after.parent_id: after for after in job.after}.values())
    if job.is_parent is is_parent and len(after) == len(job.after):
        return job
    return replace(job, is_parent=is_parent, after=after)


def topological_order(jobs: Sequence[NewJob]) -> list[NewJob]:
    """Sort the jobs so that each comes after all jobs that it waits for, and otherwise keep their order.

    Jobs with the same unique key keep their order too, because the first one gets the key. The exception is a later one
    that the earlier one waits for.

    Raises UsageError with the cycle if there is one, for example if a job depends on its own batch.
    """
    known = {job.id: job for job in jobs}
    open_parents = _dependency_graph(jobs)
    duplicates = _order_duplicates(known.values(), open_parents)
    nodes = list(open_parents)
    children: dict[bytes, list[int]] = {}
    for index, parents in enumerate(open_parents.values()):
        for parent in parents:
            children.setdefault(parent, []).append(index)
    ready = [index for index, node in enumerate(nodes) if not open_parents[node]]
    ordered: list[bytes] = []
    while len(ordered) < len(nodes):
        if ready:
            node = nodes[heappop(ready)]
        elif node := next((later for later, earlier in duplicates.items() if open_parents[later] == {earlier}), b""):
            open_parents[node].clear()
        else:
            for later, earlier in duplicates.items():
                open_parents[later].discard(earlier)
            raise UsageError(_cycle_message(known, open_parents))
        ordered.append(node)
        for index in children.get(node, ()):
            parents = open_parents[nodes[index]]
            if node in parents:
                parents.remove(node)
                if not parents:
                    heappush(ready, index)
    return [known[node] for node in ordered if node in known]


def _order_duplicates(jobs: Iterable[NewJob], graph: dict[bytes, set[bytes]]) -> dict[bytes, bytes]:
    """Make each job in the graph wait for the previous job with its unique key. Return the added {later: earlier}."""
    added: dict[bytes, bytes] = {}
    last_by_key: dict[tuple[str, str], bytes] = {}
    for job in jobs:
        if (key := job.options.unique) is not None:
            earlier = last_by_key.get((job.task, key))
            if earlier is not None and earlier not in graph[job.id]:
                graph[job.id].add(earlier)
                added[job.id] = earlier
            last_by_key[job.task, key] = job.id
    return added


def _dependency_graph(jobs: Sequence[NewJob]) -> dict[bytes, set[bytes]]:
    """Return the dependency graph, as {job id: the ids that must finish before that job}.

    A job waits for its parents, and also for the previous job with its order key. If it waits for a whole batch, the
    graph also has an entry {batch id: the ids of the batch's jobs}.
    """
    parent_ids = parents_of(jobs)
    graph: dict[bytes, set[bytes]] = {job.id: set() for job in jobs}
    for job in jobs:
        if (batch := job.options.batch_id) in parent_ids:
            graph.setdefault(batch, set()).add(job.id)
    last_in_line: dict[str, bytes] = {}
    for job in jobs:
        graph[job.id] |= {after.parent_id for after in job.after if after.parent_id in graph}
        if (key := job.options.order) is not None:
            if key in last_in_line:
                graph[job.id].add(last_in_line[key])
            last_in_line[key] = job.id
    return graph


def _cycle_message(known: dict[bytes, NewJob], open_parents: dict[bytes, set[bytes]]) -> str:
    """Build the error message that names the jobs in a dependency cycle.

    `open_parents` has the jobs that the topological sort could not place, each with the parents that it still waits
    for. Following these parents from any such job must lead into a cycle.
    """
    current = next(node for node, parents in open_parents.items() if parents)
    path: list[bytes] = []
    while current not in path:
        path.append(current)
        current = min(open_parents[current])
    cycle = [*path[path.index(current) :], current]
    names = " after ".join(f"{known[node].task if node in known else 'batch'} ({UUID(bytes=node)})" for node in cycle)
    return f"These jobs wait for each other, and none could ever run: {names}. Nothing was enqueued."


def has_all_parents_in(job: NewJob, known: Collection[bytes]) -> bool:
    """Return whether all of the job's parents are in `known`."""
    return all(after.parent_id in known for after in job.after)
