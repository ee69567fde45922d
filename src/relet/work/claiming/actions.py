"""The store calls that the `Consumer` state machine requests and `ConsumerThread` performs, and their results.

These classes only hold values.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

import msgspec

from relet.job.job import Claim
from relet.job.settlement import Settle, SettleAnswer
from relet.store.port.values import BreakerReport, ClaimRequest, JobUpdates, Lane
from relet.work.claiming.bisection import Part
from relet.work.claiming.lanes import LanePlan


class Failure(StrEnum):
    """The kind of a failed store call, which determines whether data was written and whether a retry can help."""

    NOTHING = "nothing"
    """Nothing was written, and the call can be repeated."""
    UNKNOWN = "unknown"
    """The data may or may not have been written. The call can be repeated."""
    DATA = "data"
    """Nothing was written because the store rejects the data. Repeating the call unchanged will not help."""
    DEFECT = "defect"
    """Nothing was written, for an unknown reason. The data of the call may or may not be the cause."""


class Turn(msgspec.Struct, frozen=True):
    """A request to save the results of finished jobs and claim new jobs, in one transaction (`store.turn`).

    Before that transaction, `ConsumerThread` looks up where each of the queues in `lanes_to_measure` currently ends.
    """

    session_id: bytes
    settles: tuple[Settle, ...]
    updates: JobUpdates
    request: ClaimRequest | None = None
    plan: LanePlan | None = None
    part: Part | None = None
    """The subset of job results that this transaction retries after the store rejected a larger one, or None.

    Rejected results are retried in ever smaller subsets, to find the one that caused the rejection.
    """

    @property
    def lanes_to_measure(self) -> tuple[Lane, ...]:
        """The queues and priorities whose current end should be looked up before jobs are claimed from them.

        The next poll can then continue from that end, instead of scanning the same jobs again.
        """
        return () if self.plan is None else self.plan.to_measure


class FetchLanes(NamedTuple):
    """A request to ask the store which queues and priorities have ready jobs.

    `ConsumerThread` calls `store.ranks` and passes the result to `Consumer.handle_lanes`.
    """

    queues: tuple[str, ...]


class ListClaims(NamedTuple):
    """A request to ask the store which jobs this worker currently has claimed.

    The reply goes to `Consumer.handle_claim_list` with `exact=True`, because no claim is in flight at the same time.
    """

    session_id: bytes


class FetchClaims(NamedTuple):
    """A request to load jobs that the store assigned to this worker, although its reply never arrived.

    `ConsumerThread` calls `store.claims` and passes the result to `Consumer.handle_fetched_claims`.
    """

    session_id: bytes
    job_ids: tuple[bytes, ...]


class ClaimAwaited(NamedTuple):
    """A request to claim a job that one of this worker's running jobs is waiting for.

    `ConsumerThread` first asks the store which of the awaited jobs or their dependencies are ready
    (`store.ready_prerequisites`). `SlotLending.claim_request` then chooses one that this worker can run. The thread
    claims that job in a separate transaction, and passes the reply to `Consumer.handle_extra_claims`.
    """

    session_id: bytes
    job_ids: tuple[bytes, ...]


class ReportOutcomes(NamedTuple):
    """A request to send the results of runs to the circuit breakers in the store.

    The store's reply goes to `WorkerBreakers.report_succeeded`.
    """

    reports: tuple[BreakerReport, ...]


class Probe(NamedTuple):
    """A request to claim a trial job that tests whether a half-open circuit breaker can close.

    The store's reply goes to `Consumer.handle_probe_result`.
    """

    session_id: bytes
    request: ClaimRequest
    breaker: str
    """The name of the half-open circuit breaker for which to claim a trial job."""
    breakers: tuple[str, ...]


class Sleep(NamedTuple):
    """A request to wait, because the worker has no store call to make yet.

    The wait ends as soon as one of these happens:
    - The time `until` is reached. None means that there is no deadline.
    - An event arrives, such as a new-job notification.
    - The number of jobs given by `ended` have finished.
    - The last running job has finished.
    """

    until: int | None
    ended: int


AuxiliaryCall = FetchLanes | ListClaims | FetchClaims | ReportOutcomes | Probe | ClaimAwaited
Action = Turn | AuxiliaryCall | Sleep


class TurnSummary(NamedTuple):
    """The result of a transaction that wrote run outcomes and claimed jobs: the jobs to start and the
    outcomes to log.
    """

    start: list[Claim]
    """The claimed jobs to start."""
    refused: list[tuple[Settle, SettleAnswer]]
    """The job results that the store refused, because this worker no longer owned the job or the job was deleted."""
    unsuccessful: list[Settle]
    """The saved state changes of the jobs whose run did not succeed."""
    soonest_us: int | None
    """The delay until the first of the rescheduled jobs is due, or None if no job was rescheduled."""
    live: bool
    """False if the store reported that the worker's lease is no longer valid. The heartbeat thread must then check."""
