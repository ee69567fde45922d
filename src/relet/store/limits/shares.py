"""Interleave the jobs of different tenants in a fair-share queue, and store the tenants' weights.

The algorithm is start-time fair queueing. Within a queue and priority, workers claim ready jobs in the order of a
position number, and need to know nothing about tenants. A new job's position is that of its tenant's last job plus a
step, which is a constant divided by the tenant's weight. It is never earlier than the position that workers are
claiming now.

As a result, busy tenants alternate in proportion to their weights, and a tenant that is alone gets the whole queue. A
new tenant is served promptly, and an idle tenant saves up no credit.

The functions that assign positions are generators that yield SQL statements and do no I/O. They lock the tenants' rows
in the table `share` until the commit, sorted by queue, rank (negated priority) and tenant. These are the last locks
that a transaction takes.

The application's own transaction may stay open for long, so an enqueue in it takes no such locks. Its jobs go to the
state `waiting`, and get their positions after the commit.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from relet.formats.textsafe import storable
from relet.job.job import Flag, NewJob, options_of
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import SqlScript, SqlStep, Tx
from relet.store.limits.queue_limits import CODE, PERSON

_KEEPS_PLACE = int(Flag.KEEPS_PLACE)

MAX_SALT = 8192
"""The upper bound of a small offset in each tenant's queue positions, which keeps different tenants from colliding.

The offset must be smaller than the distance between two jobs of the same tenant. That distance ranges from 11,531 at
the highest tenant weight to 11,531,520 at the lowest.
"""


class TenantJob(NamedTuple):
    """A job that is about to enter a queue that is shared fairly among tenants, such as customers."""

    job_id: bytes
    queue: str
    rank: int
    tenant: str


def mark_shared(jobs: Sequence[NewJob], fair: Iterable[str]) -> Sequence[NewJob]:
    """Include jobs that have no tenant in fair scheduling, in which the tenants of a queue take turns.

    `fair` names the queues that use fair scheduling. Returns all of `jobs`, with `is_shared` set on each job that is in
    such a queue and has no tenant.
    """
    queues = frozenset(fair)
    if not queues:
        return jobs
    return [replace(job, is_shared=True) if job.queue in queues and job.options.fair is None else job for job in jobs]


def has_share(job: NewJob) -> bool:
    """Return whether the job has `Flag.FAIR`. This is faster than testing its flags."""
    return job.is_shared or job.options.fair is not None


def tenant_job_of(job: NewJob) -> TenantJob:
    return TenantJob(job.id, job.queue, -job.priority, job.options.fair or "")


class TenantGroups(NamedTuple):
    """Jobs grouped by queue, priority and tenant, for the SQL statement `share_take`."""

    rows: list[dict[str, Any]]
    """The SQL parameters for each (queue, priority, tenant), sorted in the order in which their rows must be locked."""
    indexes: dict[bytes, tuple[int, int]]
    """Maps each job id to (group number, index within the group). Group numbers start at 1."""


def group_by_tenant(jobs: Iterable[TenantJob]) -> TenantGroups:
    """Group these jobs by queue, rank (negated priority) and tenant. Jobs keep their given order within each group."""
    groups: dict[tuple[str, int, str], list[bytes]] = {}
    for job in jobs:
        groups.setdefault(job[1:], []).append(job.job_id)
    rows: list[dict[str, Any]] = []
    indexes: dict[bytes, tuple[int, int]] = {}
    lanes: set[tuple[str, int]] = set()
    for group, (queue, rank, tenant) in enumerate(sorted(groups), 1):
        job_ids = groups[queue, rank, tenant]
        rows.append(
            {
                "line": group,
                "queue": queue,
                "rank": rank,
                "tenant": tenant,
                "count": len(job_ids),
                "salt": crc32(tenant.encode()) % MAX_SALT,
                "last_id": job_ids[-1],
                "first": int((queue, rank) not in lanes),
            }
        )
        lanes.add((queue, rank))
        indexes |= {job_id: (group, before) for before, job_id in enumerate(job_ids)}
    return TenantGroups(rows, indexes)


def assign_positions(jobs: Sequence[TenantJob]) -> SqlScript[dict[bytes, int]]:
    """Return the positions of these jobs by id. Each goes behind its tenant's earlier jobs, in the given order."""
    rows, indexes = group_by_tenant(jobs)
    ranges = {group: (first, step) for group, first, step in (yield SqlStep("share_take", rows, fetch=True))}
    positions: dict[bytes, int] = {}
    for job_id, (group, before) in indexes.items():
        first, step = ranges[group]
        positions[job_id] = first + before * step
    return positions


def free_shared(children: Iterable[bytes]) -> SqlScript[None]:
    """Move unblocked jobs out of the state `waiting`, in queues where tenants take turns.

    A job that is not due yet becomes `scheduled`. The others become `ready`, oldest first. Each is placed after the
    existing jobs of its tenant, unless it keeps its place at the front.
    """
    rows = [{"job_id": child} for child in sorted(set(children))]
    if not rows:
        return
    yield SqlStep("free_scheduled", rows)
    waiting = sorted((yield SqlStep("share_waiting", rows, fetch=True)))
    jobs: list[TenantJob] = []
    at_front: list[dict[str, bytes]] = []
    for _, job_id, queue, rank, flags, options in waiting:
        if flags & _KEEPS_PLACE:
            at_front.append({"job_id": job_id})
        else:
            jobs.append(TenantJob(job_id, queue, rank, options_of(options).fair or ""))
    yield SqlStep("free_ready", at_front)
    positions = yield from assign_positions(jobs)
    yield SqlStep("share_free", [{**job._asdict(), "seq": positions[job.job_id]} for job in jobs])
    yield SqlStep("free_waiting", rows)


def newly_shared(children: Iterable[bytes]) -> SqlScript[set[bytes]]:
    """Mark the jobs whose queue has switched to fair sharing while they were waiting, and return their ids.

    `children` holds jobs without a tenant that are about to become ready. In such a queue, they must take turns too.
    """
    rows = [{"job_id": child} for child in sorted(children)]
    return {job_id for (job_id,) in (yield SqlStep("share_mark", rows, fetch=True))} if rows else set()


class ShareMethods(StoreMethods):
    """The store methods that set tenant weights. An operator's setting overrides one declared in code."""

    @retry_transient
    def set_weight(self, queue: str, tenant: str, weight: int, by: str) -> None:
        """Set a tenant's share of a queue. With weight 3, it starts three jobs for each job of a tenant with weight 1.

        Jobs that already have a position in the queue keep it.
        """
        with self._db.write() as tx:
            _write_weight(tx, queue, tenant, weight, PERSON, by)

    def forget_weight(self, queue: str, tenant: str) -> bool:
        """Reset a tenant's weight to the default of 1, until code declares another. Returns False if none was set."""
        return self._write_one("weight_delete", queue=queue, tenant=tenant) > 0

    def declare_weights(self, weights: Mapping[str, Mapping[str, int]], by: str, *, clear: bool = True) -> int:
        """Store the weights that code declares for dividing queues among tenants, and return the number changed.

        With `clear`, the other weights that code has declared for these queues are deleted. A weight that an operator
        has set is kept.
        """
        return sum(self._declare_weights(queue, weights[queue], by, clear=clear) for queue in sorted(weights))

    @retry_transient
    def _declare_weights(self, queue: str, weights: Mapping[str, int], by: str, *, clear: bool) -> int:
        """Replace the tenant weights declared in code for a queue, and return how many changed.

        The stored weights are usually up to date, so they are read first to avoid a write transaction.
        """
        stored = {tenant: (weight, origin) for tenant, weight, origin in self._read_rows("weight_rows", queue=queue)}
        new = [tenant for tenant in sorted(weights) if _needs_update(stored.get(tenant), weights[tenant])]
        declared = {tenant for tenant, (_, origin) in stored.items() if origin == CODE}
        removed = sorted(declared - weights.keys()) if clear else []
        if not (new or removed):
            return 0
        with self._db.write() as tx:
            cleared = sum(tx.run("weight_undeclare", queue=queue, tenant=tenant) for tenant in removed)
            return cleared + sum(_write_weight(tx, queue, tenant, weights[tenant], CODE, by) for tenant in new)


def _needs_update(stored: tuple[int, str] | None, weight: int) -> bool:
    """Return whether a weight declared in code is new or has changed. An operator's weight is never overwritten."""
    return stored is None or (stored[1] == CODE and stored[0] != weight)


def _write_weight(tx: Tx, queue: str, tenant: str, weight: int, origin: str, by: str) -> int:
    return tx.run("weight_put", queue=queue, tenant=tenant, weight=weight, origin=origin, by=storable(by))
