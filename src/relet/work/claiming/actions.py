"""The store calls that the `Consumer` state machine requests and `ConsumerThread` performs, and their results.

The requests and results only hold values. `Bisection` decides what to save next after the store has rejected a
transaction. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from relet.job.chunk import ChunkKey, ChunkSpec
from relet.job.job import Claim, ClaimKey
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle, SettleAnswer
from relet.job.state import State
from relet.rules.limits.limits import GateKey
from relet.runtime.clock import SECOND
from relet.store.port.values import BreakerReport, ClaimRequest, JobUpdates, Lane, TurnResult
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


# ── Retrying a rejected transaction ───────────────────────────────────────────────────────────────────────────────────
TRIES_BEFORE_SIMPLIFYING = 2
RETRY_DELAY_US = 30 * SECOND


class Part(msgspec.Struct, frozen=True):
    """A group of job results that the worker tries to save again.

    When the store rejects a transaction, the worker retries the results in smaller groups to find the bad result.
    """

    session_id: bytes
    settles: tuple[Settle, ...]
    original: Settle | None = None
    """The job's original result, if the store refused to save it and the worker is retrying with a simpler version.

    The simpler version has no return value, and only ASCII in its error text. None if no result was simplified.
    """
    tries: int = 0


class Bisection:
    """Finds the one job result (`Settle`) that makes the store reject a transaction, so that the others can be saved.

    The results of a rejected transaction are split in halves and retried, until the bad one is alone. What happens next
    depends on why the store rejects it:

    - If the store rejects its data twice, a simplified copy is tried, without the return value and with ASCII-only
      error text. If the store accepts the copy, the data was at fault, and the job counts as failed.
    - If the store rejects the copy too, the store is at fault. The original result is kept and retried later.
    - If the reason is not the data at all, the result is also kept and retried later.
    """

    def __init__(self) -> None:
        self._parts: deque[Part] = deque()
        self._postponed: list[tuple[int, Part]] = []

    def next(self, now: int) -> Part | None:
        """Return the next group of job results that the worker should try to save again, or None if none is due."""
        if self._parts:
            return self._parts.popleft()
        if self._postponed and self._postponed[0][0] <= now:
            return self._postponed.pop(0)[1]
        return None

    def wake_at(self) -> int | None:
        """Return the time of the next attempt to save a rejected job result, or None if no attempt is scheduled."""
        return self._postponed[0][0] if self._postponed else None

    def begin(self, session_id: bytes, settles: Sequence[Settle]) -> None:
        """Begin the search for the bad job result, after the store has rejected a transaction that saved `settles`.

        The first step is to save all these results again in a transaction of their own. They are split into halves only
        if that fails too.
        """
        if settles:
            self._parts.append(Part(session_id, tuple(settles)))

    def put_back(self, part: Part) -> None:
        """Put a group of job results back at the front of the retry queue, after a write of them got no reply."""
        self._parts.appendleft(part)

    def refused(self, part: Part, now: int, *, is_data_error: bool) -> Settle | None:
        """Plan the next attempt to save a group of job results (`part`), after the store has rejected it again.

        A group of several results is split into halves, to find the bad result. A single result is tried again, now or
        after a delay.

        If the store keeps rejecting the data of a single result, that result is replaced by a simpler copy without the
        job's return value. This method then returns the original result. In all other cases it returns None.
        """
        culprit, *others = part.settles
        if others:
            middle = len(part.settles) // 2
            for half in (part.settles[middle:], part.settles[:middle]):
                self._parts.appendleft(Part(part.session_id, half))
            return None
        if part.original is None and part.tries + 1 < TRIES_BEFORE_SIMPLIFYING:
            self._parts.append(replace(part, tries=part.tries + 1))
            return None
        if not is_data_error or part.original is not None or _simplified(culprit) == culprit:
            self._postponed.append((now + RETRY_DELAY_US, Part(part.session_id, (part.original or culprit,))))
            return None
        self._parts.appendleft(Part(part.session_id, (_simplified(culprit),), original=culprit))
        return culprit


def _simplified(culprit: Settle) -> Settle:
    """Simplify a job outcome that the store has rejected, so that the worker can try to save it again.

    The returned copy has no result, no traceback, and a short ASCII error. A successful job becomes a dead letter,
    because its result cannot be saved.
    """
    error = culprit.error.encode("ascii", "replace").decode()[:500] or "the store refused the result of this run"
    simplified = msgspec.structs.replace(culprit, result=None, error=error, stack="")
    if culprit.to is not State.SUCCEEDED:
        return simplified
    counters = culprit.counters._replace(attempt=culprit.counters.attempt + 1)
    return msgspec.structs.replace(
        simplified, ended=Ended.FAILURE, to=State.DEAD, counters=counters, dead_reason=DeadReason.PERMANENT
    )
