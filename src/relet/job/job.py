"""The core job types: a new job, its options, a worker's claim on it, and its counters of attempts and crashes."""

from collections.abc import Callable
from enum import IntFlag, StrEnum
from typing import Any, Literal, NamedTuple

import msgspec

from relet.job.outcome import Outcome

MAX_ATTEMPTS = 3
MAX_CRASHES = 3
SOLO_SUSPICIONS = 2
"""After this many workers have died while holding a job, the job runs alone in its own child process."""

OnConflict = Literal["existing", "raise", "replace", "debounce"]


class Flag(IntFlag):
    """Bit flags that are stored with a job. They let the store skip the work for features that the job does not use."""

    NONE = 0
    UNIQUE = 1
    """The job holds a unique key, which is released when the job finishes."""
    PARENT = 2
    """Other jobs depend on this job, or did so earlier."""
    GATED = 4
    """The job is subject to shared concurrency or rate limits, and becomes ready only when all of them admit it.

    While it is ready or running, it counts against the concurrency of each limit.
    """
    BATCH = 8
    """The job belongs to a batch."""
    FIRED = 16
    """A schedule created the job, and the job's outcome is recorded in the schedule's history."""
    COUNTED = 32
    """The job counts against its queue's concurrency or rate limit, so other workers must be woken when it finishes.

    This flag is never stored. The worker receives it with the claimed job, and sends it back with the job's outcome.
    """
    FAIR = 64
    """The job's queue is shared fairly among tenants, so the job's position depends on its tenant's share."""
    NOTIFY = 128
    """The job has a webhook URL that is notified when it finishes."""
    MERGED = 256
    """Several enqueue calls with the same unique key were merged into this job, and each call named its own parent
    jobs.

    A failed parent normally causes its child to be skipped. This job is skipped only if every call has a failed parent.
    """
    FLOW = 512
    """The job is a flow (a resumable task) that has already stored the results of some steps.

    An enqueue with the same unique key cannot replace it. When it resumes, it goes ahead of the other jobs of its queue
    and priority.
    """
    UNDO = 1024
    """The job undoes the completed steps of a flow.

    Purging jobs does not remove it. It is deleted if the flow turns out to need no undoing.
    """
    RESUMES = 2048
    """The job is a flow that is resuming after a wait, so starting it again does not count towards rate limits.

    This flag is updated whenever a run ends with the job being rescheduled.
    """
    ORDERED = 4096
    """The job has an order key.

    Jobs with the same order key run one at a time, so the next may start when it finishes.
    """


class ParentEnd(StrEnum):
    """The outcome that a parent must have for its child job to run."""

    SUCCESS = "success"
    END = "end"
    """The child runs after any outcome."""
    FAILURE = "failure"
    """The parent must fail. A batch fails if one of its jobs is dead or was cancelled."""


class After(NamedTuple):
    """A dependency of a job on a parent job or batch."""

    parent_id: bytes
    when: ParentEnd = ParentEnd.SUCCESS
    hold: bool = False
    """Whether the child job keeps waiting after its parent has failed permanently.

    The child then runs if an operator retries the parent and the parent succeeds.
    """


class NewBatch(msgspec.Struct, frozen=True):
    """A batch to create. Its members are the jobs in the same enqueue call whose options refer to its id."""

    id: bytes
    label: str = ""


class Fired(msgspec.Struct, frozen=True, array_like=True):
    """Details of the schedule and the due time for which a job was created."""

    schedule: str
    due_at: int
    """The due time that the job runs for. For a run without a due time, this is when the job was created."""
    previous_at: int | None = None
    """The due time for which the schedule created its previous job."""
    missed: int = 0
    """The number of due times since the schedule's previous job that got no job.

    They were skipped, or no worker was running.
    """
    cause: str = ""
    """The reason why the schedule created the job, such as "due" or a text that names the user who triggered it."""


class Options(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=False, gc=False):
    """Per-job options, which are stored with the job and override the task's options.

    Times are in microseconds. Expiry and deadline are measured from the enqueue.
    """

    timeout_us: int | None = None
    expires_us: int | None = None
    """The job is cancelled if it has not started within this time."""
    deadline_us: int | None = None
    """No attempt may continue past this time, after which the job becomes a dead letter."""
    max_attempts: int | None = None
    max_crashes: int | None = None
    unique: str | None = None
    """The unique key that the job holds until it finishes. Keys are scoped to the task."""
    tags: dict[str, str] = {}
    batch: str | None = None
    """The id of the job's batch, in hexadecimal."""
    fire: Fired | None = None
    """The schedule and the due time for which the job was created, if a schedule created it."""
    gates: tuple[tuple[str, str, int], ...] = ()
    """The shared concurrency and rate limits that must admit the job, each as (limit name, key, units consumed)."""
    fair: str | None = None
    """The tenant that the job belongs to when its queue is shared fairly among tenants."""
    admitted: tuple[str, ...] = ()
    """Markers of the per-customer throttles that have already allowed this job to start. See `relet.job.customer`."""
    headers: dict[str, str] = {}
    """The context of the code that enqueued the job, such as a request id, as `around_enqueue` hooks set it."""
    trace: str | None = None
    """The trace context of the code that enqueued the job, used to trace the job's runs."""
    notify: str | None = None
    """A webhook URL that is notified when the job finishes."""
    lifted_us: int | None = None
    """An override that lets a job run although its expiry or deadline has passed.

    It is set when an operator postpones or retries the job. Any expiry or deadline of at most this many microseconds
    after the enqueue is then ignored, including the task's defaults.
    """
    backdated_us: int = 0
    """The time to deduct from the job's expiry and deadline.

    It is set when a cancelled job is restored as a copy, so that the copy keeps the original's time limits.
    """
    flow: str | None = None
    """The id of the flow that waits for this job, in hexadecimal."""
    order: str | None = None
    """The order key. Jobs with the same key run one at a time, in the order in which they were committed."""
    order_continues: bool = False
    """Whether later jobs with the same order key continue if this job becomes a dead letter."""
    searchable: tuple[str, ...] = ()
    """The paths of the arguments, such as "user.id", by which the job can be found even if it is encrypted.

    A keyed hash of each such argument is stored with the job.
    """
    copied_by: str | None = None
    """The id, in hexadecimal, of the bulk action that created this job by copying another job.

    It is set only for a job with a unique key, and is cleared when a later enqueue replaces the job's arguments.
    """
    false_starts: int = 0
    """The number of times that a worker took the job but returned it without calling its function.

    For example, a worker gives a claimed job back if its customer is paused or a circuit breaker has opened.
    """
    input: int | list[Any] | None = None
    """In a chain, the indexes of the parent jobs whose results become this job's first argument.

    See `relet.job.chain_input`.
    """

    def starts(self, claims: int) -> int:
        """Return how many times the job's function was started, given how many times workers have taken the job.

        A run counts as started if it is still in progress or its worker died.
        """
        return max(0, claims - self.false_starts)

    def bound(self, own_us: int | None, of_task_us: int | None) -> int | None:
        """Return the expiry or deadline that applies to the job: its own (`own_us`), or else its task's (`of_task_us`).

        The result is measured from the enqueue. It is None if neither is set, or if an operator's retry or postponement
        has overridden it.
        """
        bound_us = of_task_us if own_us is None else own_us
        if bound_us is None:
            return None
        bound_us -= self.backdated_us
        return None if self.lifted_us is not None and bound_us <= self.lifted_us else bound_us

    @property
    def time_limits(self) -> "TimeLimits":
        """The job's expiry and deadline options, which may change when the job is postponed."""
        return TimeLimits(self.expires_us, self.deadline_us, self.lifted_us)


class TimeLimits(NamedTuple):
    """The fields of `Options` that decide when a job expires and reaches its deadline."""

    expires_us: int | None
    deadline_us: int | None
    lifted_us: int | None


class NewJob(msgspec.Struct, frozen=True, gc=False):
    """A job to enqueue. The caller generates the id, so repeating an enqueue does not create a second job."""

    id: bytes
    task: str
    queue: str = "default"
    priority: int = 1
    args: str = "{}"
    options: Options = Options()
    needs: tuple[str, ...] = ()
    """Sorted `key=value` requirements. A worker claims the job only if it offers all of them."""
    delay_us: int = 0
    """The delay before the job is due, measured from the store's current time."""
    run_at: int | None = None
    """The due time in microseconds since the Unix epoch. It takes precedence over `delay_us`."""
    on_conflict: OnConflict = "existing"
    debounce_us: int = 0
    trace: str | None = None
    after: tuple[After, ...] = ()
    """The job's dependencies. Each parent must already be in the store or be part of the same enqueue call."""
    is_parent: bool = False
    """Whether another job in the same enqueue call depends on this one. The store sets this."""
    is_shared: bool = False
    """Whether the job has no tenant but is in a queue that is shared fairly among tenants. The store sets this."""
    rerun: bool = False
    """Whether this call's arguments must be used even if another job already holds the unique key.

    If that job is waiting, it takes the new arguments. If it is running, one more run follows it.
    """
    max_wait_us: int = 0
    """The longest time for which debouncing may postpone the job, measured from its enqueue. 0 means no limit."""
    expires_us: int | None = None
    """The task's default expiry. It is used to check whether an existing job with the same unique key has expired."""
    deadline_us: int | None = None
    decrypt: Callable[[str], str] | None = None
    """A function that decrypts `args`, set by the store when it encrypts them.

    It is needed for comparisons, because equal arguments have different ciphertexts.
    """

    @property
    def flags(self) -> Flag:
        """The bit flags to store with the job, which record the features that it uses."""
        options = self.options
        flags = Flag.PARENT if self.is_parent else Flag.NONE
        if options.unique is not None:
            flags |= Flag.UNIQUE
        if options.gates:
            flags |= Flag.GATED
        if options.batch is not None:
            flags |= Flag.BATCH
        if self.is_shared or options.fair is not None:
            flags |= Flag.FAIR
        if options.order is not None:
            flags |= Flag.ORDERED
        if options.notify is not None:
            flags |= Flag.NOTIFY
        return flags if options.fire is None else flags | Flag.FIRED

    @property
    def waits(self) -> bool:
        """Whether the new job must wait before it can become ready.

        It may wait for parent jobs, for a shared concurrency or rate limit, or for earlier jobs with the same order
        key.
        """
        return bool(self.after or self.options.gates or self.options.order)


class Counters(NamedTuple):
    """A job's counters of failed attempts, crashes, worker deaths and interrupted runs, which are all independent.

    Worker deaths (`suspicions`) are used to isolate a job that kills workers.
    """

    attempt: int = 0
    """The number of runs in which the function failed or the job's own child process died."""
    crashes: int = 0
    """The number of runs in which the job killed a process in which it was running alone."""
    suspicions: int = 0
    """The number of workers that died while holding the job.

    It is reset when the job succeeds or is retried from the dead letters.
    """
    releases: int = 0
    """The number of times that the job was requeued unfinished, because its worker shut down or lost its lease.

    There is no limit on this number.
    """


ClaimKey = tuple[bytes, int]
"""Identifies one claim of a job by a worker: the job id, and how many times the job has been claimed."""


class Claim(msgspec.Struct, frozen=True, gc=False):
    """A job that a worker has claimed in order to run it.

    The store accepts writes for this run only while the job's worker session and claim count (`epoch`) still match. A
    worker that has lost the job therefore cannot change it.
    """

    job_id: bytes
    epoch: int
    """The number of times that the job has been claimed, including this claim.

    It never resets, so it serves as a fencing token: the store refuses writes that carry an older number.
    """
    task: str
    queue: str
    rank: int
    seq: int
    flags: int
    counters: Counters
    args: str
    options: str | None
    created_at: int
    claimed_at: int
    cancel: str | None
    """The cancellation reason, if cancellation was requested before the job was claimed."""
    ready_at: int = 0
    """The time at which the job became ready, or 0 if that is unknown."""
    hold: Outcome | None = None
    """Set if the job must not run because its customer is paused or throttled.

    The worker then reports this outcome, which postpones the job.
    """


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Options)
_DEFAULT = Options()


def encode_options(options: Options) -> str | None:
    """Encode options as JSON. Return None for the default options, which most jobs have."""
    return None if options == _DEFAULT else _encoder.encode(options).decode()


def decode_options(text: str | None) -> Options:
    """Decode stored options. Unknown fields, written by a newer version, are ignored."""
    return _DEFAULT if text is None else _decoder.decode(text)


def options_of(text: str | None) -> Options:
    """Decode a job's options, or return the defaults if they are unreadable.

    Unreadable options are reported later, by the worker that runs the job.
    """
    try:
        return decode_options(text)
    except msgspec.MsgspecError:
        return _DEFAULT
