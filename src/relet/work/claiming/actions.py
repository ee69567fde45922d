"""The store calls that the `Consumer` state machine requests and `ConsumerThread` performs, and their results.

These classes only hold values.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec

from relet.job.chunk import ChunkKey, ChunkSpec
from relet.job.job import Claim, ClaimKey
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.rules.limits.limits import GateKey
from relet.store.port.values import BreakerReport, ClaimRequest, JobUpdates, Lane, TurnResult
from relet.work.claiming.bisection import Part
from relet.work.claiming.lanes import LanePlan


class Failure(StrEnum):
    """The ways in which a store call can fail. Each says whether data was written and whether a retry can help."""

    NOTHING = "nothing"
    """The failed store call wrote nothing, so it is safe to retry."""
    UNKNOWN = "unknown"
    """The failed store call may or may not have written its data. The worker can repeat the call."""
    DATA = "data"
    """Nothing was written because the store rejects the data. Repeating the call unchanged will not help."""
    DEFECT = "defect"
    """The store call failed for an unknown reason and wrote nothing. Invalid data is one possible cause."""


class Turn(msgspec.Struct, frozen=True):
    """A request to save the results of finished jobs and claim new jobs, in one transaction (`store.turn`).

    Before that transaction, the worker may also have to look up the last ready job of some queues. See
    `lanes_to_measure`.
    """

    session_id: bytes
    settles: tuple[Settle, ...]
    updates: JobUpdates
    request: ClaimRequest | None = None
    plan: LanePlan | None = None
    part: Part | None = None
    """The subset of rejected job results that this transaction tries to save again, or None.

    When the store rejects a batch of results, the worker retries ever smaller subsets to find the bad result.
    """
    claims_ahead: bool = False
    """Whether the request asks for more jobs than there are free slots."""

    @property
    def lanes_to_measure(self) -> tuple[Lane, ...]:
        """The (queue, priority) pairs whose last ready job the worker should look up before it claims jobs.

        If the claim then finds nothing that this worker can run, later claims can start after that job. They need not
        read the whole queue again.
        """
        return () if self.plan is None else self.plan.to_measure


class FetchLanes(NamedTuple):
    """A request to ask the store which queues and priorities have ready jobs.

    `ConsumerThread` calls `store.ranks` and passes the result to `Consumer.handle_lanes`.
    """

    queues: tuple[str, ...]


class HandOver(NamedTuple):
    """A request to wake other workers instead of this one, which cannot take jobs for now (`store.hand_over`)."""

    session_id: bytes
    lanes: tuple[Lane, ...]


class ListClaims(NamedTuple):
    """A request that asks the store which jobs this worker has claimed.

    The worker stops claiming until the reply arrives, so the reply is a complete list. Pass it to
    `Consumer.handle_claim_list` with `exact=True`.
    """

    session_id: bytes


class FetchClaims(NamedTuple):
    """A request to load jobs that this worker has claimed but never received, because the store's reply was lost.

    `ConsumerThread` calls `store.claims` and passes the result to `Consumer.handle_fetched_claims`.
    """

    session_id: bytes
    job_ids: tuple[bytes, ...]


class ClaimAwaited(NamedTuple):
    """A request to claim a job that one of this worker's running jobs is waiting for.

    Suppose that a running job waits for job A. `ConsumerThread` then does the following:

    - It asks the store whether A, or any job that A depends on, is ready (`store.ready_prerequisites`).
    - It picks a ready job that this worker can run (`SlotLending.claim_request`).
    - It claims that job in a separate transaction, and passes the reply to `Consumer.handle_extra_claims`.
    """

    session_id: bytes
    job_ids: tuple[bytes, ...]


class FillChunk(NamedTuple):
    """A request to claim more items for one chunk. `chunk_fill.py` performs it."""

    session_id: bytes
    request: ClaimRequest
    """The chunk's task and lanes, and the number of items that it wants."""
    spec: ChunkSpec
    key: ChunkKey
    gates: tuple[GateKey, ...] = ()
    """The keys of the limits that the chunk's items have passed."""


class FillResult(NamedTuple):
    """The result of a `FillChunk`."""

    matches: int
    """How many ready items would fit the chunk. A limit or another worker may have kept some from being claimed."""
    answer: TurnResult | None = None
    """The store's reply to the claim, or None if there was nothing to claim."""
    blocked_us: int = 0
    """For how long the limits in `FillChunk.gates` let no further item through."""


class CountCall(NamedTuple):
    """A request to stop counting a chunk's items against their queue's limit, and with `starts`, to count its call."""

    session_id: bytes
    queue: str
    items: dict[ClaimKey, int]
    """The flags of each item's claim."""
    starts: bool


class CheckPauses(msgspec.Struct, frozen=True):
    """A request to ask the store which queues are paused, so that their waiting chunks do not start."""


class ReportGathering(NamedTuple):
    """A request to tell the store which chunks this worker is gathering, so that their items wake this worker."""

    session_id: bytes
    sizes: dict[str, int]
    """The size of a full chunk, by task name."""


class StartChunks(NamedTuple):
    """Tells the worker to start these chunks of claimed jobs, each in one slot."""

    chunks: list[tuple[ClaimKey, ...]]


class ReturnItems(NamedTuple):
    """Tells the worker to return claimed items to their queue without starting them."""

    items: list[ClaimKey]
    reason: str


class ReportOutcomes(NamedTuple):
    """A request to add job successes and failures to the circuit breakers' counters in the store.

    `WorkerBreakers.report_succeeded` handles the store's reply.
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
    """Tells the worker to wait, because it has nothing to send to the store or fetch from it yet.

    The wait ends as soon as one of these happens:
    - The time `until` is reached. None means that there is no deadline.
    - An event arrives, such as a new-job notification.
    - The number of finished jobs reaches `ended`.
    - The last running job has finished.
    """

    until: int | None
    ended: int


ChunkRequest = FillChunk | CountCall | CheckPauses | ReportGathering
AuxiliaryCall = FetchLanes | HandOver | ListClaims | FetchClaims | ReportOutcomes | Probe | ClaimAwaited | ChunkRequest
Action = Turn | AuxiliaryCall | StartChunks | ReturnItems | Sleep


class TurnSummary(NamedTuple):
    """The result of a transaction that wrote run outcomes and claimed jobs: the jobs to start and the
    outcomes to log.
    """

    start: list[Claim]
    """The claimed jobs to start."""
    refused: list[tuple[Settle, SettleAnswer]]
    """The job results that the store refused, because this worker no longer owned the job or the job was deleted."""
    unsuccessful: list[Settle]
    """The saved outcomes of the jobs that did not succeed, for example of jobs that will be retried."""
    soonest_us: int | None
    """The time until the first of the rescheduled jobs is due, for example for a retry.

    None if this transaction rescheduled no job.
    """
    live: bool
    """False if the store reported that the worker's lease is no longer valid.

    The heartbeat thread then tries to renew the lease, to find out whether it is really lost.
    """


def sort_by_answer(
    settles: Sequence[Settle], answers: Sequence[SettleAnswer]
) -> tuple[list[tuple[Settle, SettleAnswer]], list[Settle], int]:
    """Return the outcomes that the store has refused, the failures that it has just saved, and the number of successes."""
    succeeded = State.SUCCEEDED
    if answers.count(SettleAnswer.ACCEPTED) == len(settles):
        unsuccessful = [settle for settle in settles if settle.to is not succeeded]
        return [], unsuccessful, len(settles) - len(unsuccessful)
    answered = list(zip(settles, answers, strict=True))
    refused = [pair for pair in answered if pair[1] is SettleAnswer.FENCED or pair[1] is SettleAnswer.EXPIRED]
    unsuccessful = [one for one, answer in answered if answer is SettleAnswer.ACCEPTED and one.to is not succeeded]
    repeated = sum(one.to is not succeeded for one, answer in answered if answer is SettleAnswer.REPLAYED)
    return refused, unsuccessful, len(settles) - len(refused) - len(unsuccessful) - repeated
