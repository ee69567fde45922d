"""Choose the statements that write an enqueue. This module does no I/O.

The general route, `enqueue_script`, defines what an enqueue means. A fast route writes the same rows with fewer
statements, for calls that need fewer decisions. If the stored jobs call for a decision that a fast route cannot make, it
writes nothing, and the next route that fits takes over. `tests/store/routes/` checks that all routes agree.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum, auto

from relet.job.job import ENQUEUE_FLAGS, Flag, NewBatch, NewJob
from relet.job.unique_conflict import only_drops_duplicates


class Route(StrEnum):
    """A way to write the jobs of one enqueue call."""

    PLAIN = auto()
    """One INSERT on PostgreSQL, for jobs that wait for nothing but their due time."""
    TENANTS = auto()
    """One INSERT on PostgreSQL, for due jobs that differ from plain ones only by having a tenant."""
    ORDERED = auto()
    """One INSERT on PostgreSQL, for due jobs that differ from plain ones only by having an order key."""
    SINGLE = auto()
    """The SQL function `enqueue_single` on PostgreSQL, for one job that may have both kinds of key, and limits."""
    BULK = auto()
    """A few statements for any number of jobs on PostgreSQL, with any feature except changing a duplicate."""
    KEYLESS = auto()
    """The bulk INSERTs in a caller's PostgreSQL transaction, for jobs without unique keys and parents."""
    DUE_NOW = auto()
    """One INSERT for each table on SQLite, for jobs without delays, parents and limits."""
    GENERAL = auto()
    """The statements that all engines share, which handle every call."""


class NeedsGeneralRoute(Exception):
    """Rolls back a fast route that has found a duplicate which it cannot handle. The store catches this exception."""


SQLITE_ROUTES = frozenset({Route.DUE_NOW})
POSTGRES_ROUTES = frozenset({Route.PLAIN, Route.TENANTS, Route.ORDERED, Route.SINGLE, Route.BULK})
POSTGRES_TRANSACTION_ROUTES = frozenset({Route.SINGLE})
"""The fast routes inside `app.transaction()` and `ctx.transaction()`, where no statement may lock a limit or a tenant."""
POSTGRES_CALLER_ROUTES = frozenset({Route.SINGLE, Route.KEYLESS})
"""The fast routes on a connection that the caller passes as `tx`."""

_UNIQUE = int(Flag.UNIQUE)
_GATED = int(Flag.GATED)
_ROUTE_BY_ONLY_FEATURE = {0: Route.PLAIN, int(Flag.FAIR): Route.TENANTS, int(Flag.ORDERED): Route.ORDERED}


def choose_route(jobs: Sequence[NewJob], batches: Sequence[NewBatch], offered: frozenset[Route]) -> Route:
    """Return the best of the `offered` routes that can write this call, or else the general route."""
    flag_sets, features, has_parents, is_idempotent = _summarize(jobs)
    if len(flag_sets) == 1 and not (batches or has_parents):
        is_single = len(jobs) == 1 and not features & ~(_UNIQUE | _GATED) and jobs[0].options.flow is None
        # For a job without features, the plain INSERT is cheaper than the SQL function.
        if is_single and Route.SINGLE in offered and (features or is_idempotent or Route.PLAIN not in offered):
            return Route.SINGLE
        route = _ROUTE_BY_ONLY_FEATURE.get(features)
        if is_idempotent and (len(jobs) > 1 or route is Route.PLAIN):
            return Route.GENERAL
        if route is not None and route in offered and (route is Route.PLAIN or _are_due(jobs)):
            return route
    if is_idempotent or (features & _UNIQUE and not only_drops_duplicates(jobs)):
        return Route.GENERAL
    if Route.BULK in offered:
        return Route.BULK
    if Route.KEYLESS in offered and not (has_parents or features & _UNIQUE):
        return Route.KEYLESS
    if Route.DUE_NOW in offered and not (has_parents or features & _GATED) and _are_due(jobs):
        return Route.DUE_NOW
    return Route.GENERAL


def _summarize(jobs: Sequence[NewJob]) -> tuple[set[int], int, bool, bool]:
    """Return the jobs' different flags, all their features, and whether any has parents, or an idempotency key."""
    flag_sets: set[int] = set()
    features = 0
    has_parents = is_idempotent = False
    for job in jobs:
        flag_sets.add(flags := job.flags)
        features |= flags
        has_parents = has_parents or bool(job.after)
        is_idempotent = is_idempotent or bool(job.idempotency_key)
    return flag_sets, features & ENQUEUE_FLAGS, has_parents, is_idempotent


def _are_due(jobs: Sequence[NewJob]) -> bool:
    return not any(job.is_timed for job in jobs)
