"""Helpers that act as producers and workers in store tests. Each call maps to one store method."""

import random
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from relet.clock import SECOND, Ids
from relet.job.job import Claim, NewJob, Options
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, Retry, Settle, SettleAnswer, settle
from relet.store.port.store import Store
from relet.store.port.values import (
    ClaimRequest,
    JobUpdates,
    Lane,
    Reclaimed,
    SessionInfo,
    SessionStats,
    SessionStatus,
    TurnResult,
)

LEASE_US = 90 * SECOND
IDS = Ids(rng=random.Random(20))
RNG = random.Random(7)

POLICY = Policy(Retry(3, backoff="fixed", first=10))
"""A retry policy of three attempts, ten seconds apart."""


def new(task: str = "t", *, unique: str | None = None, options: Options | None = None, **fields: Any) -> NewJob:
    """Build a job with a new id, without enqueueing it."""
    chosen = options or Options(unique=unique)
    return NewJob(IDS.job(), task, options=chosen, **fields)


def news(count: int, **fields: Any) -> list[NewJob]:
    """Build `count` jobs with the same fields."""
    return [new(**fields) for _ in range(count)]


def put(store: Store, *jobs: NewJob) -> list[bytes]:
    """Enqueue the jobs and return their ids. A deduplicated job yields the id of the existing job."""
    return [enqueued.job_id for enqueued in store.enqueue(jobs)]


def put_new(store: Store, task: str = "t", **fields: Any) -> bytes:
    """Enqueue one new job and return its id."""
    return put(store, new(task, **fields))[0]


def outcome(ended: Ended, **fields: Any) -> Outcome:
    """Build the outcome of a run."""
    return Outcome(ended, **fields)


def decide(claim: Claim, ended: Ended, policy: Policy = POLICY, **fields: Any) -> Settle:
    """Return the settlement that `policy` produces for a run that ended in this way."""
    return settle(claim, Outcome(ended, **fields), policy, RNG)


class Worker:
    """A worker that the test drives step by step. Creating it opens a session in the store."""

    def __init__(
        self,
        store: Store,
        name: str = "w",
        *,
        tasks: Sequence[str] = ("t",),
        queues: Sequence[str] = ("default",),
        offers: Sequence[str] = (),
        lease_us: int = LEASE_US,
        host: str = "here",
        seat: str = "",
        rank: int = 0,
        former: bytes = b"",
        routines: tuple[str, ...] | None = None,
        outlasts_lease: bool = False,
    ) -> None:
        self.store = store
        self.id = IDS.session()
        self.tasks = tuple(tasks)
        self.queues = tuple(queues)
        self.offers = tuple(offers)
        self.lease_us = lease_us
        self.info = SessionInfo(
            self.id,
            name,
            host,
            1,
            self.queues,
            self.tasks,
            self.offers,
            slots=10,
            seat=seat,
            seat_rank=rank,
            former=former,
            routines=routines,
            outlasts_lease=outlasts_lease,
        )
        store.open_session(self.info, lease_us)

    def want(self, limit: int = 10, *, ranks: Sequence[int] = (-3, -2, -1, 0), **fields: Any) -> ClaimRequest:
        """Build a claim request for this worker's queues and the given priority ranks, in order."""
        lanes = fields.pop("lanes", None) or tuple(Lane(queue, rank) for queue in self.queues for rank in ranks)
        return replace(ClaimRequest(limit, lanes, self.tasks, self.offers), **fields)

    def turn(
        self, settles: Sequence[Settle] = (), updates: JobUpdates | None = None, request: ClaimRequest | None = None
    ) -> TurnResult:
        """Settle runs, write job updates and claim jobs in one transaction."""
        return self.store.turn(self.id, settles, updates or JobUpdates(), request)

    def claim(self, limit: int = 10, **fields: Any) -> tuple[Claim, ...]:
        """Claim up to `limit` jobs that this worker can run."""
        return self.turn(request=self.want(limit, **fields)).claims

    def take(self) -> Claim:
        """Claim exactly one job, and fail if there is none."""
        (claim,) = self.claim(1)
        return claim

    def settle(self, *settles: Settle) -> tuple[SettleAnswer, ...]:
        """Write the settlements without claiming new jobs."""
        return self.turn(settles).answers

    def end(self, claim: Claim, ended: Ended = Ended.SUCCESS, policy: Policy = POLICY, **fields: Any) -> SettleAnswer:
        """Settle one claim with the given outcome, according to `policy`."""
        (answer,) = self.settle(decide(claim, ended, policy, **fields))
        return answer

    def fail(self, claim: Claim, error: str = "broken") -> SettleAnswer:
        """Settle the claim as a failed attempt."""
        return self.end(claim, Ended.FAILURE, error=error)

    def release(self, claim: Claim) -> SettleAnswer:
        """Give the job back without counting an attempt."""
        return self.end(claim, Ended.RELEASE)

    def bury(self, claim: Claim, error: str = "broken") -> SettleAnswer:
        """Reject the job, which moves it to the dead letters without a retry."""
        return self.end(claim, Ended.REJECT, error=error)

    def renew(self, beat: SessionStats | None = None) -> SessionStatus:
        """Extend the lease."""
        return self.store.renew(self.id, self.lease_us, beat or SessionStats())

    def leave(self, cause: str = "drained") -> Reclaimed | None:
        """End the session."""
        return self.store.end_session(self.id, cause)


def ids(claims: Sequence[Claim]) -> list[bytes]:
    """Return the job ids of the claims, in order."""
    return [claim.job_id for claim in claims]
