"""The messages between a remote worker and the server.

Durations are in seconds. Fields may be added, but never renamed.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal
from uuid import UUID

from msgspec import Meta, field

from relet.job.job import ClaimKey
from relet.job.settlement import SettleAnswer
from relet.operations.operation import Input, Name
from relet.records.record import Record

MAX_SLOTS = 10_000
MAX_USAGE_KINDS = 16
"""The maximum number of different usage counters, such as tokens or requests, in one job update."""

ClaimNumber = Annotated[int, Meta(ge=1, lt=2**31)]
Count = Annotated[int, Meta(ge=0, le=10**12)]


class NewSession(Input):
    """A request to register a remote worker. The registration is called a session, and has a lease."""

    worker: Name
    tasks: Annotated[list[Name], Meta(min_length=1, max_length=1000)]
    queues: Annotated[list[Name], Meta(max_length=1000)] = field(default_factory=list[str])
    """The queues to claim jobs from. Defaults to the queues that the tasks declare."""
    slots: Annotated[int, Meta(ge=1, le=MAX_SLOTS)] = 10
    offers: dict[str, str | int | bool | list[str]] = field(default_factory=dict[str, str | int | bool | list[str]])
    lease: Annotated[float, Meta(ge=1, le=3600)] | None = None
    """The duration of the session's lease in seconds. Defaults to the server's setting."""


class OpenedSession(Record, frozen=True):
    """The response to registering a remote worker: its session id, and how often it must renew its lease."""

    session: UUID
    lease: float
    """How many seconds the worker may go without a request before its jobs may be given to other workers."""
    renew: float
    """The longest time in seconds that the worker should leave between two requests."""


class OfClaim(Input):
    """A reference to one run of a job.

    `job` is the job's id. `claim` is the number that came with the job, which counts how often it has been claimed.
    """

    job: UUID
    claim: ClaimNumber

    @property
    def key(self) -> ClaimKey:
        """Return the pair that identifies the run in the store: the job id as bytes, and the job's claim count."""
        return self.job.bytes, self.claim


class RunReport(OfClaim):
    """The outcome of a run. A run without `error`, `snooze` or `release` has succeeded."""

    result: Any = None
    error: str | None = None
    stack: str | None = None
    retry: bool | float | str | None = None
    """How to retry after an `error`. False prevents any retry, and a duration replaces the task's back-off."""
    snooze: float | str | None = None
    release: bool = False
    aborted: bool = False
    """Whether the worker aborted the run. It must be sent together with `error`.

    An aborted run does not count against the job's retry limit, unless the job was cancelled or timed out.
    """

    def __post_init__(self) -> None:
        if sum((self.result is not None, self.error is not None, self.snooze is not None, self.release)) > 1:
            raise ValueError("Give only one of result, error, snooze and release as the outcome of a job")
        if self.error is None and (self.stack or self.retry or self.aborted):
            raise ValueError("The fields stack, retry and aborted require error to be set too")

    @property
    def succeeded(self) -> bool:
        """Return whether the run succeeded."""
        return self.error is None and self.snooze is None and not self.release


class ModelCall(Input):
    """A call to a language model, with the same fields as `ctx.llm`."""

    model: Name
    input_tokens: Count = 0
    output_tokens: Count = 0
    cache_read_tokens: Count = 0
    cache_write_tokens: Count = 0
    provider: str = ""


class RunNote(OfClaim):
    """An update from a running job: progress, a log line, usage or cost."""

    percent: float | None = None
    message: str = ""
    n: Annotated[int, Meta(ge=0, le=10**7)] | None = None
    """The sequence number of this update among the updates of its run.

    If a request is repeated, the server uses it to avoid saving the update twice. Progress updates do not need one.
    """
    log: str | None = None
    level: str = "info"
    usage: Annotated[dict[str, int | float | str], Meta(max_length=MAX_USAGE_KINDS)] | None = None
    cost: str | None = None
    unit: str = "USD"
    llm: ModelCall | None = None

    def __post_init__(self) -> None:
        if self.n is None and any(value is not None for value in (self.log, self.usage, self.cost, self.llm)):
            raise ValueError(
                "A job update (note) with log, usage, cost or llm needs n, its number among the updates of this run "
                "(0, 1, 2, …)"
            )


class OfSession(Input):
    """A request that names a registered remote worker by its session id."""

    session: UUID


class TurnRequest(OfSession):
    """A remote worker's request to report finished runs and job updates, renew its lease and claim more jobs."""

    done: Annotated[list[RunReport], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunNote])
    holding: list[tuple[UUID, ClaimNumber]] | None = None
    """The jobs that the worker has received and not yet reported, each as (job id, the job's `claim` value).

    If the server has assigned a job to the worker that is not listed here, the response with that job was lost. The
    server then sends the job again.
    """
    take: Annotated[int, Meta(ge=0, le=MAX_SLOTS)] = 0
    wait: Annotated[float, Meta(ge=0)] = 0

    def __post_init__(self) -> None:
        if self.take and self.holding is None:
            raise ValueError(
                "A request for new jobs (take) must also give holding: the list of [job, claim] pairs that the "
                "worker already has, or []"
            )


class WorkRequest(NewSession):
    """The body of `POST /work`, in which a remote worker describes itself and reports its finished jobs.

    The server registers and deregisters the worker automatically.
    """

    cursor: str = ""
    """The cursor from the last response, or empty in the first request."""
    done: Annotated[list[RunReport], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunNote])
    drain: bool = False
    """Whether the worker wants no more jobs. The server answers with "stop" once the last run has been reported."""


class WorkTurn(TurnRequest, kw_only=True):
    """The server's internal form of a `POST /work` request. Clients never send it."""

    worker: NewSession
    """The worker's description of itself. It may list tasks that the store has not yet recorded for this worker."""


class RemoteParent(Record, frozen=True):
    """A job or batch that the claimed job depends on."""

    id: UUID
    task: str | None
    outcome: str
    result: Any


class RemoteJob(Record, frozen=True):
    """A job to run. Its arguments are complete: defaults are filled in, and nothing is redacted."""

    job: UUID
    claim: int
    """How many times the job has been claimed.

    The worker sends this number back with each report. The server rejects the report if the job has been claimed again
    since, so the number serves as a fencing token.
    """
    task: str
    queue: str
    args: Any
    attempt: int
    timeout: float | None
    """The seconds that remain until the job's timeout or deadline."""
    tags: dict[str, str]
    headers: dict[str, str]
    trace: str | None
    parents: list[RemoteParent] | None
    """The job's parents. They are sent only for tasks that are declared with a `Context` parameter."""


class StopRun(Record, frozen=True):
    """A run that the worker should abort."""

    job: UUID
    claim: int
    reason: str


class TurnAnswer(Record, frozen=True):
    """The response to a remote worker's `TurnRequest`: the new jobs to start, and the running jobs to abort."""

    jobs: list[RemoteJob]
    answers: list[SettleAnswer]
    """For each finished run in the request's `done`, whether the store accepted its outcome."""
    cancel: list[StopRun]
    go: Literal["drain", "stop"] | None


class WorkAnswer(Record, frozen=True):
    """The response to `POST /work`, with the jobs to start and the time for which each run may continue."""

    cursor: str
    jobs: list[RemoteJob]
    leases: dict[str, float]
    """For each running job, the number of seconds after which the worker must abort it.

    The next response may extend that time. Each key is "JOB/CLAIM": the job's id and the `claim` value that came with
    the job.
    """
    answers: list[SettleAnswer]
    """For each job reported in the request's `done`, whether the store accepted its result.

    The list is empty if the worker's registration (its session) had already ended.
    """
    go: Literal["stop"] | None
    abandoned: list[str]
    """The running jobs that the server has taken away from this worker, each given as a key of `leases`.

    That happens when the worker's lease is lost, or when a job does not stop within its grace period. These jobs no
    longer count against the worker's `slots`. The worker should report each as aborted, without waiting for it to end.
    """
    warnings: list[str]
    """One message for each requested task whose jobs this worker will not receive, explaining why."""


class ClosedSession(Record, frozen=True):
    """The response to deregistering a remote worker."""

    returned: int
    """The number of the worker's unfinished jobs that were put back into their queues."""
