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

    `job` is the job's id. `claim` is the number of the run, which the worker received with the job. It increases each
    time a worker takes the job.
    """

    job: UUID
    claim: ClaimNumber

    @property
    def key(self) -> ClaimKey:
        """Return the pair that identifies the run in the store: the job id as bytes, and the job's claim count."""
        return self.job.bytes, self.claim


class RunReport(OfClaim):
    """The outcome of a run. A run without `error`, `snooze`, `release` or `unknown` has succeeded."""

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
    unknown: str | None = None
    """The path of an argument or field that the worker's code does not know, such as "order.lines[0].discount".

    The worker has not started the task. The job waits up to an hour for a worker with newer code, and uses no attempt.
    """

    def __post_init__(self) -> None:
        outcomes = (self.result, self.error, self.snooze, self.unknown)
        if sum(outcome is not None for outcome in outcomes) + self.release > 1:
            raise ValueError("Give only one of result, error, snooze, release and unknown as the outcome of a job")
        if self.error is None and (self.stack or self.retry or self.aborted):
            raise ValueError(
                "The fields `stack`, `retry` and `aborted` describe a failed job, but the field `error` is missing. "
                "Add `error`, or remove those fields"
            )

    @property
    def succeeded(self) -> bool:
        """Return whether the run succeeded."""
        return self.error is None and self.snooze is None and self.unknown is None and not self.release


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
                "The remote worker's update on a running job lacks a sequence number in the field `n`. An update "
                "needs one if it has the field `log`, `usage`, `cost` or `llm`. Number the updates of each run 0, 1, "
                "2 and so on"
            )


class OfSession(Input):
    """A request that names a registered remote worker by its session id."""

    session: UUID


class TurnRequest(OfSession):
    """A remote worker's request to report finished runs and job updates, renew its lease and claim more jobs."""

    done: Annotated[list[RunReport], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunNote])
    holding: list[tuple[UUID, ClaimNumber]] | None = None
    """The jobs that the worker has received but not yet reported as finished, as pairs of job id and run number.

    If the server has sent a job that is missing from this list, the response was lost, and the server sends the job
    again.
    """
    take: Annotated[int, Meta(ge=0, le=MAX_SLOTS)] = 0
    wait: Annotated[float, Meta(ge=0)] = 0

    def __post_init__(self) -> None:
        if self.take and self.holding is None:
            raise ValueError(
                "The request asks for new jobs (`take`), but lacks the field `holding`. In `holding`, list the jobs "
                "that the worker already has, as [id, claim] pairs. Both values come with each job. Send [] if there "
                "are none"
            )


class WorkRequest(NewSession):
    """The body of `POST /work`, in which a remote worker describes itself and reports its finished jobs.

    The server registers and deregisters the worker automatically.
    """

    cursor: str = ""
    """The `cursor` value from the server's last response, or empty in the first request.

    It is an opaque token that tells the server which worker this is and which jobs it is running.
    """
    done: Annotated[list[RunReport], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MAX_SLOTS)] = field(default_factory=list[RunNote])
    drain: bool = False
    """Whether the worker wants no more jobs. The server answers with "stop" once the last run has been reported."""


class WorkTurn(TurnRequest, kw_only=True):
    """The server's internal form of a `POST /work` request. Clients never send it."""

    worker: NewSession
    """The name, tasks and queues that the remote worker sent with this request.

    The request may name tasks that are not in the worker's stored registration yet.
    """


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
    """The jobs that this job depends on. They are sent only for tasks that have a `Context` parameter."""
    unchecked: list[str]
    """The paths in `args` that the worker should skip when it looks for unknown arguments and fields.

    They lead to the defaults that the server has filled in, and to extra keys that the task's Python classes ignore.
    A server that sends this field also accepts reports with `unknown`.
    """


class StopRun(Record, frozen=True):
    """A run that the worker should abort."""

    job: UUID
    claim: int
    reason: str


class TurnAnswer(Record, frozen=True):
    """The response to a remote worker's `TurnRequest`: the new jobs to start, and the running jobs to abort."""

    jobs: list[RemoteJob]
    answers: list[SettleAnswer]
    """Whether the store accepted each of the job results that the worker sent in the request's field `done`."""
    cancel: list[StopRun]
    go: Literal["drain", "stop"] | None


class WorkAnswer(Record, frozen=True):
    """The response to a remote worker's `POST /work`: which jobs to start, and how long each job may keep running."""

    cursor: str
    jobs: list[RemoteJob]
    leases: dict[str, float]
    """For each running job, the number of seconds after which the worker must abort it.

    The next response may extend that time. Each key is "JOB/CLAIM": the job's id and the `claim` value that came with
    the job.
    """
    answers: list[SettleAnswer]
    """Whether the store accepted each job result that the worker sent in the request field `done`.

    The list is empty if the worker was no longer registered.
    """
    go: Literal["stop"] | None
    abandoned: list[str]
    """The running jobs that the server has taken away from this worker, each as "JOB/CLAIM" (job id and claim number).

    The server takes a job away if the worker loses its lease, or if the job does not stop within its grace period. The
    worker should report the job as aborted at once, without waiting for it to end. The job no longer counts towards the
    worker's concurrency (`slots`).
    """
    warnings: list[str]
    """One message for each requested task whose jobs this worker will not receive, explaining why."""


class ClosedSession(Record, frozen=True):
    """The response to deregistering a remote worker."""

    returned: int
    """The number of the worker's unfinished jobs that were put back into their queues."""
