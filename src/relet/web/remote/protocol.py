"""The messages between a remote worker and the server. Durations are seconds. Fields may be added, never renamed."""

from __future__ import annotations

from typing import Annotated, Any, Literal
from uuid import UUID

from msgspec import Meta, field

from relet.job.job import ClaimKey
from relet.job.settlement import SettleAnswer
from relet.operations.operation import Input, Name
from relet.records.record import Record

MOST_SLOTS = 10_000
MOST_AMOUNTS = 16
"""Kinds of usage in one note."""

ClaimNumber = Annotated[int, Meta(ge=1, lt=2**31)]
Count = Annotated[int, Meta(ge=0, le=10**12)]


class NewSession(Input):
    """A worker that registers."""

    worker: Name
    tasks: Annotated[list[Name], Meta(min_length=1, max_length=1000)]
    queues: Annotated[list[Name], Meta(max_length=1000)] = field(default_factory=list[str])
    """By default, those that its tasks declare."""
    slots: Annotated[int, Meta(ge=1, le=MOST_SLOTS)] = 10
    offers: dict[str, str | int | bool | list[str]] = field(default_factory=dict[str, str | int | bool | list[str]])
    lease: Annotated[float, Meta(ge=1, le=3600)] | None = None
    """By default, the server's setting."""


class OpenedSession(Record, frozen=True):
    """The session of a remote worker."""

    session: UUID
    lease: float
    """So long after its last turn, its jobs may go to other workers."""
    renew: float
    """Send a turn at least so often."""


class OfClaim(Input):
    """Names one claim."""

    job: UUID
    claim: ClaimNumber

    @property
    def key(self) -> ClaimKey:
        """As the store names it."""
        return self.job.bytes, self.claim


class RunReport(OfClaim):
    """How a run has ended. Without `error`, `snooze` or `release` it has succeeded."""

    result: Any = None
    error: str | None = None
    stack: str | None = None
    retry: bool | float | str | None = None
    """With `error`. False: never again; a duration: then, in place of the back-off."""
    snooze: float | str | None = None
    release: bool = False
    aborted: bool = False
    """With `error`: the worker has aborted the run. Unless it was cancelled or timed out, that costs no attempt."""

    def __post_init__(self) -> None:
        if sum((self.result is not None, self.error is not None, self.snooze is not None, self.release)) > 1:
            raise ValueError("Give only one of result, error, snooze and release")
        if self.error is None and (self.stack or self.retry or self.aborted):
            raise ValueError("Give error together with stack, retry and aborted")

    @property
    def succeeded(self) -> bool:
        """Whether it reports a result."""
        return self.error is None and self.snooze is None and not self.release


class ModelCall(Input):
    """A call of a language model, as for `ctx.llm`."""

    model: Name
    input_tokens: Count = 0
    output_tokens: Count = 0
    cache_read_tokens: Count = 0
    cache_write_tokens: Count = 0
    provider: str = ""


class RunNote(OfClaim):
    """Progress, a log line, or consumption of a running job."""

    percent: float | None = None
    message: str = ""
    n: Annotated[int, Meta(ge=0, le=10**7)] | None = None
    """Numbers the notes of one claim, so that a repeated request writes nothing twice. Progress needs none."""
    log: str | None = None
    level: str = "info"
    usage: Annotated[dict[str, int | float | str], Meta(max_length=MOST_AMOUNTS)] | None = None
    cost: str | None = None
    unit: str = "USD"
    llm: ModelCall | None = None

    def __post_init__(self) -> None:
        if self.n is None and any(one is not None for one in (self.log, self.usage, self.cost, self.llm)):
            raise ValueError("Number each note with log, usage, cost or llm within its claim: n = 0, 1, 2, …")


class OfSession(Input):
    """Names one session."""

    session: UUID


class TurnRequest(OfSession):
    """What a worker reports, and what it asks for."""

    done: Annotated[list[RunReport], Meta(max_length=MOST_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MOST_SLOTS)] = field(default_factory=list[RunNote])
    holding: list[tuple[UUID, ClaimNumber]] | None = None
    """The claims that it knows of. Others of its session are delivered again: their answer was lost."""
    take: Annotated[int, Meta(ge=0, le=MOST_SLOTS)] = 0
    wait: Annotated[float, Meta(ge=0)] = 0

    def __post_init__(self) -> None:
        if self.take and self.holding is None:
            raise ValueError("With take, give holding: the [job, claim] pairs that the worker has, or []")


class WorkRequest(NewSession):
    """A worker that says who it is, and what has ended. The server keeps its session."""

    cursor: str = ""
    """That of the last answer."""
    done: Annotated[list[RunReport], Meta(max_length=MOST_SLOTS)] = field(default_factory=list[RunReport])
    say: Annotated[list[RunNote], Meta(max_length=MOST_SLOTS)] = field(default_factory=list[RunNote])
    drain: bool = False
    """It wants no more jobs, and is told to stop once it has reported the last."""


class RemoteParent(Record, frozen=True):
    """A job or batch that a job came after."""

    id: UUID
    task: str | None
    outcome: str
    result: Any


class RemoteJob(Record, frozen=True):
    """A job to run. Its arguments are complete: defaults are filled in, and nothing is redacted."""

    job: UUID
    claim: int
    """The fencing token."""
    task: str
    queue: str
    args: Any
    attempt: int
    timeout: float | None
    """What is left of its timeout or deadline."""
    tags: dict[str, str]
    trace: str | None
    parents: list[RemoteParent] | None
    """Only for tasks that are declared with a `Context`."""


class StopRun(Record, frozen=True):
    """A run that the worker should abort."""

    job: UUID
    claim: int
    reason: str


class TurnAnswer(Record, frozen=True):
    """The answer to a turn."""

    jobs: list[RemoteJob]
    answers: list[SettleAnswer]
    """One for each entry of `done`."""
    cancel: list[StopRun]
    go: Literal["drain", "stop"] | None


class WorkAnswer(Record, frozen=True):
    """What a worker is to start, and how long its runs may go on."""

    cursor: str
    jobs: list[RemoteJob]
    leases: dict[str, float]
    """For each run that it has yet to report, by "JOB/CLAIM": abort it after so long, unless the next answer gives more."""
    answers: list[SettleAnswer]
    """One for each entry of `done`; none if the session was over."""
    go: Literal["stop"] | None


class ClosedSession(Record, frozen=True):
    """A session that has ended."""

    returned: int
    """Jobs that it still held, and that are ready again."""
