"""The argument and result types of the store's methods. The protocols in this package describe how they are used."""

from collections.abc import Callable, Sequence
from typing import NamedTuple
from uuid import UUID

import msgspec

from relet.job.job import Claim
from relet.job.settlement import SettleAnswer
from relet.store.port.flows import Recorded, StepRecord
from relet.store.port.rows import BreakerRow


class Enqueued(NamedTuple):
    """The result of enqueueing one `NewJob`.

    If `created` is False, `job_id` is another job with the same unique key, which does the work instead.
    """

    job_id: bytes
    created: bool


class SessionInfo(msgspec.Struct, frozen=True):
    """The description with which a worker process registers in the store. Each start generates a new random `id`."""

    id: bytes
    worker: str
    host: str
    pid: int
    queues: tuple[str, ...]
    tasks: tuple[str, ...]
    offers: tuple[str, ...] = ()
    slots: int = 1
    tier: int = 0
    version: str = ""
    host_boot: str = ""
    """An id that changes whenever the worker's host restarts.

    Another process with the same `host_boot` and `lock_place` can tell from this worker's lock file whether it is
    alive.
    """
    lock_place: str = ""
    """The `device:inode` of the directory on the worker's host that contains its lock file, or empty if there is none.
    """
    seat: str = ""
    """The name of a standby group, in which one worker claims jobs at a time. If set, the worker starts on standby."""
    seat_rank: int = 0
    former: bytes = b""
    """The id under which this process was registered before, if it lost its lease and is now registering again.

    It shows that the process did not crash, so its earlier jobs are not suspected of having caused a crash.
    """


class Lane(NamedTuple):
    """One queue and priority from which a worker wants to claim jobs.

    The search starts after the queue position `after`, because the worker has already looked at the jobs up to there.
    """

    queue: str
    rank: int
    """The negated priority, so that lower ranks are claimed first."""
    after: int = -(2**63)


class ClaimRequest(msgspec.Struct, frozen=True):
    """A worker's request to claim up to `limit` jobs.

    `lanes` lists the (queue, priority) pairs to search, in order. A job is claimed only if its task is in `tasks`, and
    if all the worker labels that it requires are in `offers`.
    """

    limit: int
    lanes: tuple[Lane, ...]
    tasks: tuple[str, ...]
    offers: tuple[str, ...] = ()
    younger_than_us: int | None = None
    """The minimum time that a job must have been ready before this worker may claim it.

    It is set for a reserve worker (setting `tier` above 0), which takes only jobs that other workers have left waiting.
    """
    limited: tuple[str, ...] = ()
    """The requested queues that the worker knows to have a concurrency or rate limit.

    On PostgreSQL, where workers claim concurrently, no jobs are claimed from a limited queue unless it is listed here.
    The store's reply names any queue that was missing, so that the worker can list it next time.
    """
    durable: bool = True
    """If False, a transaction that only claims jobs may return before its commit has reached the disk."""


class ReadyPosition(NamedTuple):
    """The position of a ready job in its queue."""

    job_id: bytes
    queue: str
    rank: int
    seq: int
    task: str


class JobProgress(NamedTuple):
    """A progress report of a running job. The store ignores the report if the worker no longer owns the job."""

    job_id: bytes
    epoch: int
    percent: float
    message: str


class LogLine(NamedTuple):
    """A log line of a running job. `n` numbers the lines of one run, so that a repeated write adds no duplicate."""

    job_id: bytes
    epoch: int
    n: int
    at: int
    level: str
    message: str
    fields: str | None


class JobUsage(NamedTuple):
    """An amount of a resource that a running job has consumed. `n` numbers the usage entries of one run."""

    job_id: bytes
    epoch: int
    n: int
    kind: str
    amount: str
    """A decimal number as text, because money and token counts are never stored as floats."""
    unit: str
    details: str | None


class QueuePause(NamedTuple):
    """A running job's request to pause its queue for a while. It never ends or shortens an existing pause."""

    job_id: bytes
    epoch: int
    delay_us: int
    """The length of the pause, counted from the store's current time."""
    resume_at: int | None
    """The time at which the pause ends, in microseconds since 1970. If it is set, `delay_us` is ignored."""
    by: str
    reason: str


class LimitPause(NamedTuple):
    """A running job's request to pause a rate or concurrency limit for a while, from `ctx.limits[…].pause(…)`.

    A limit can count jobs separately by a key, such as the customer. Only jobs with the same key as this job are
    paused.

    The request never ends or shortens an existing pause.
    """

    limit_name: str
    key: str
    delay_us: int
    """The length of the pause, counted from the store's current time."""
    resume_at: int | None
    """The time at which the pause ends, in microseconds since 1970. If it is set, `delay_us` is ignored."""


JobUpdate = JobProgress | LogLine | JobUsage | QueuePause | LimitPause | StepRecord
"""One thing that a running job asks to have saved, such as its progress, a log line or the result of a flow's step."""


class JobUpdates(msgspec.Struct, frozen=True):
    """Progress, logs and other updates from running jobs.

    `Store.turn` writes them before the outcomes of finished runs.
    """

    progress: Sequence[JobProgress] = ()
    logs: Sequence[LogLine] = ()
    usage: Sequence[JobUsage] = ()
    pauses: Sequence[QueuePause] = ()
    limit_pauses: Sequence[LimitPause] = ()
    """Requests to pause per-key limits.

    They take effect before the finished jobs' capacity is passed on to waiting jobs.
    """
    records: Sequence[StepRecord] = ()

    def __bool__(self) -> bool:
        return bool(self.progress or self.logs or self.usage or self.pauses or self.limit_pauses or self.records)

    @property
    def lines(self) -> tuple[LogLine | JobUsage, ...]:
        """The log lines and usage entries, which are the updates that the store keeps as history."""
        return (*self.logs, *self.usage)


class LimitedQueue(NamedTuple):
    """How many more jobs a worker may start from a queue with a concurrency or rate limit, after it has
    claimed jobs.
    """

    queue: str
    held: bool
    """Whether the worker got the lock on this queue's limit, which it needs in order to claim jobs from the queue.

    False if `ClaimRequest.limited` did not list the queue, or if another worker held the lock.
    """
    left: int = 0
    """The number of further jobs that the queue's limit would let this worker start now."""
    next_at: int | None = None
    """The time at which the next job may start, if a rate limit is currently used up."""


WhileWaiting = Callable[[float], None] | None
"""A callback that lets the worker do other work while a store call waits for the database server or the disk.

`Store.turn` calls it with the fraction of the remaining work to do now, where 1 means all. It may be called with 1
twice, or not at all if the transaction fails. It must not use the store or raise.
"""


class TurnResult(msgspec.Struct, frozen=True):
    """The result of `Store.turn`, the transaction that writes the outcomes of finished runs and claims new jobs."""

    live: bool
    """False if the worker's lease has expired or it was deregistered.

    No jobs were claimed then, and the worker must stop using this session id.
    """
    now: int
    answers: tuple[SettleAnswer, ...] = ()
    """For each run outcome passed to `Store.turn`, in the same order, whether the store accepted it."""
    claims: tuple[Claim, ...] = ()
    limited: tuple[LimitedQueue, ...] = ()
    """The remaining capacity of each requested queue that has a limit."""
    walk_us: int | None = None
    """The time that the server spent finding jobs to claim, excluding commit and network.

    None if it is not reported.
    """
    recorded: Sequence[Recorded] = ()
    """The store's reply for each flow step that the worker sent to be stored, in the order sent."""
    is_awake: bool = False
    """True if the worker is so busy that the store has stopped notifying it of new jobs."""


class ProbeOutcome(NamedTuple):
    """The outcome of a probe, which is a trial run or call that a half-open circuit breaker lets through.

    If the probe is a job, `token` is the job id and `epoch` is the number of times that the job has been claimed. If it
    is a call, `token` identifies the call and `epoch` is 0.
    """

    token: bytes
    epoch: int
    passed: bool


class BreakerReport(NamedTuple):
    """The outcomes of the runs or calls that one circuit breaker guards, in the order in which they finished."""

    breaker: str
    outcomes: tuple[int, ...] = ()
    """The successes and failures in order, run-length encoded.

    For example, (3, -2) is three successes and then two failures.
    """
    verdicts: tuple[ProbeOutcome, ...] = ()
    """The outcomes of probes, the trial runs or calls that the circuit breaker let through while it was half-open."""
    error: str = ""
    """The error text of the last failure."""


class ProbeClaim(NamedTuple):
    """The result of claiming a job as a probe (trial run) of a half-open circuit breaker."""

    turned: TurnResult
    breakers: tuple[BreakerRow, ...]
    """The current rows of the circuit breakers for which the worker requested a trial job."""


class RunControl(NamedTuple):
    """An operator's request concerning a running job, such as "cancel"."""

    job_id: bytes
    verb: str
    reason: str
    grace_us: int


class SessionStats(msgspec.Struct, frozen=True):
    """The statistics that a worker reports with each lease renewal, for the worker registry."""

    busy: int = 0
    done: int = 0
    failed: int = 0
    rss_bytes: int = 0
    turned_at: int = 0
    """The time, by the store's clock, at which the worker's claim loop was last known to be working.

    An old value reveals a process that still renews its lease but has stopped claiming jobs.
    """
    cpu_us: int = 0
    dead: int = 0
    """The number of jobs that ended in the dead letters. In contrast, `failed` counts failed runs."""


class SessionStatus(msgspec.Struct, frozen=True):
    """What the store tells a worker when it renews its lease or polls: its jobs, and requests from operators."""

    live: bool
    """False if the worker is no longer registered, in which case all its jobs were released to other workers."""
    now: int
    held: tuple[tuple[bytes, int], ...] = ()
    """The jobs that this worker still owns, as (job id, number of times the job has been claimed)."""
    controls: tuple[RunControl, ...] = ()
    verb: str = ""
    """An operator's request to the worker itself: "drain", "stop", or empty if there is none."""
    breakers: tuple[BreakerRow, ...] = ()
    """All circuit breakers that are open or half-open."""


class Reclaimed(NamedTuple):
    """What became of the jobs of a worker that stopped or died: how many were requeued, declared dead or cancelled."""

    session_id: bytes
    worker: str
    returned: int
    dead: int
    cancelled: int


class VerifyResult(NamedTuple):
    """The result of a consistency check of waiting jobs, of the reservations in limits, or of an unfinished batch."""

    repaired: tuple[bytes, ...]
    """The ids of the jobs or batches that the check had to repair, for example a job that waited for nothing.

    Repairs should never be needed, so the caller must report them.
    """
    last: bytes | None
    """The cursor for the next check, or None if this was the last page."""


def uuid_of(job_id: bytes) -> UUID:
    """Convert a raw 16-byte id to the UUID that the public API uses."""
    return UUID(bytes=job_id)


class Firing(NamedTuple):
    """A job that a schedule has created for one due time."""

    schedule: str
    due_at: int
    job_id: bytes


class FiringRound(NamedTuple):
    """The jobs that one check for due schedules (`Store.fire_due`) has created, and the schedules that it skipped."""

    fired: tuple[Firing, ...] = ()
    passed: tuple[tuple[str, int, str], ...] = ()
    """The due times that were skipped, as (schedule, due time, reason)."""
    unreadable: tuple[tuple[str, str], ...] = ()
    """The schedules that this host cannot evaluate, as (schedule, error). They are left unchanged.

    An unknown time zone is one possible cause.
    """
    disabled: tuple[tuple[str, str], ...] = ()
    """The schedules that were disabled because of failures, as (schedule, reason).

    Each is reported once, to one caller.
    """
    looked: int = 0
    """The number of schedules that were checked."""
    left: tuple[str, ...] = ()
    """The schedules that were checked but are still due.

    They are waiting for other schedules, or this host cannot compute their due times.
    """
    recovered: tuple[str, ...] = ()
    """The schedules that failures had disabled, and that were enabled because a run has succeeded."""


class Passes(NamedTuple):
    """The number of successful passes (iterations) that one continuously running job has completed."""

    session_id: bytes
    job_id: bytes
    epoch: int
    schedule: str
    passes: int
    """The number of iterations that the job has completed since its last report to the store."""


class SurplusRun(NamedTuple):
    """A run of a continuous schedule that was cancelled because it is no longer needed."""

    schedule: str
    job_id: bytes
    reason: str


class TriggerAnswer(NamedTuple):
    """The result of triggering a schedule: the new job, or the reason why none was created."""

    job_id: bytes | None
    refusal: str = ""


class BackfillResult(NamedTuple):
    """The result of backfilling a schedule."""

    fired: tuple[Firing, ...]
    """The runs that were created, in the order of their due times."""
    had: int
    """The number of due times that already had a run."""
    next_at: int | None
    """The due time at which to continue, or None if the backfill is complete."""


class BackfillPreview(NamedTuple):
    """The runs that a backfill would create."""

    due_times: tuple[int, ...]
    """The due times that would each get a run, in ascending order."""
    had: int
    """The number of due times that already have a run."""
    next_at: int | None
    """The due time at which to continue, or None if the whole period is covered."""


class ReassignedRoutine(NamedTuple):
    """A report that two programs seem to be competing for the name of a schedule that is declared in code.

    The schedule was just declared with a new task, but live workers still have the old task. Either two apps use the
    same schedule name, or the task's function has moved and workers of both versions are running.
    """

    schedule: str
    task: str
    before: str
    by: str
    """Who last declared or changed the schedule before this declaration."""


class DeclareResult(NamedTuple):
    """The result of declaring schedules."""

    changed: int
    """The number of schedules that were created or changed."""
    taken: tuple[ReassignedRoutine, ...] = ()
    refused: tuple[tuple[str, str], ...] = ()
    """The declared schedules that were not stored because a schedule of another kind has the same name, as (name,
    reason).
    """
