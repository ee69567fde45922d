"""Decide what happens when an enqueue uses a unique key that an existing job (the holder) already has.

The functions here decide whether the existing job will still do the work, and which arguments and options it takes from
the new call.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import replace

from relet.job.job import Flag, NewJob, Options, ParentEnd
from relet.job.state import State

POSITIONS_PER_CALL = 1 << 16
"""The number of indexes that are reserved for the parent jobs of one enqueue call.

Several calls with the same unique key can be merged into one job, and each call may add parent jobs. Each call numbers
its parents within its own block of indexes, so a parent's index shows which call added it.
"""
MAX_POSITION = (1 << 31) - 1
PREVIOUS_RUN_POSITION = -1
"""The index that marks a job's parent as the earlier, still running job with the same unique key.

Relet adds this dependency itself, so that the new job waits for the earlier one. The negative index tells it apart from
the parents that the caller named.
"""

_OPTION_FLAGS = int(Flag.GATED | Flag.FAIR | Flag.NOTIFY)
"""The stored job flags that are derived from the job's options."""


class KeyHolder(NamedTuple):
    """A snapshot of the existing job that has the unique key which a new enqueue call wants to use."""

    job_id: bytes
    key: str
    """The unique key as stored.

    Two jobs cannot store the same key. If this job is waiting for a running job with the same unique key, it therefore
    stores a modified form of the key.
    """
    state: State
    flags: int
    epoch: int
    attempt: int
    run_at: int | None
    claimed_at: int | None
    created_at: int
    now: int
    options: Options
    args: str
    cancelled: bool
    """Whether cancellation of the job has been requested."""
    is_repeat: bool
    """Whether the store has already saved the current enqueue call, which the client is now retrying."""
    may_be_skipped: bool
    """Whether the job may still be skipped, because it waits for a parent job that must end with a certain outcome."""

    @property
    def runs(self) -> bool:
        """Whether the job is running."""
        return self.state is State.RUNNING

    @property
    def has_started(self) -> bool:
        """Whether the job's function was started in an earlier run. A run that is still in progress does not count."""
        return self.options.starts(self.epoch - self.runs) > 0


class ConflictAction(Enum):
    """The action to take when an enqueue finds its unique key already held by another job."""

    KEEP = auto()
    """Keep the existing job unchanged, and return it to the caller."""
    REFUSE = auto()
    MERGE = auto()
    """Keep the existing job, and update it with the settings of the new call."""
    REPLACE = auto()
    """Cancel the existing job, and give its key to the new job."""
    FOLLOW = auto()
    """Enqueue the new job to run after the existing one."""


def choose_action(job: NewJob, holder: KeyHolder) -> ConflictAction:
    """Decide what to do with a new job whose unique key is already held by the existing job `holder`.

    The new job's dependencies are handled separately.
    """
    # A flow (a resumable task) that has stored step results counts as started, even if it is not running now.
    begun = holder.runs or holder.flags & Flag.FLOW
    # If a flow is waiting for the existing job's result, that job must not be replaced or get new arguments.
    awaited = holder.options.flow is not None
    if abandonment_reason(job, holder):
        return ConflictAction.FOLLOW if begun or awaited else ConflictAction.REPLACE
    if job.on_conflict == "raise":
        return ConflictAction.REFUSE
    if begun:
        return ConflictAction.FOLLOW if job.rerun else ConflictAction.KEEP
    if job.on_conflict == "replace":
        return ConflictAction.FOLLOW if awaited else ConflictAction.REPLACE
    if takes_arguments(job) or job.after or holder.may_be_skipped:
        return ConflictAction.FOLLOW if awaited else ConflictAction.MERGE
    extends = _is_bounded(job, holder.options) and merge_call(job, holder)[1] != holder.options
    return ConflictAction.MERGE if extends else ConflictAction.KEEP


def is_plain_duplicate(job: NewJob, holder_options: Options) -> bool:
    """Return whether a new job can simply be dropped because an existing job has the same unique key.

    This is a shortcut for `choose_action` that does not need the existing job's state or age. It assumes that the
    existing job is neither being cancelled nor waiting for a parent job.
    """
    return job.on_conflict == "existing" and not (job.rerun or job.after or _is_bounded(job, holder_options))


def _is_bounded(job: NewJob, holder_options: Options) -> bool:
    """Return whether the existing job with this unique key has an expiry or a deadline."""
    return not (holder_options.expires_us is holder_options.deadline_us is job.expires_us is job.deadline_us is None)


def abandonment_reason(job: NewJob, holder: KeyHolder) -> str:
    """Return why the existing job with this unique key will never do its work, or an empty string if it still may.

    The possible reasons are that it is being cancelled, has expired, or has passed its deadline.
    """
    if holder.cancelled:
        return "its cancellation was requested"
    age = (holder.now if holder.claimed_at is None else holder.claimed_at) - holder.created_at
    expires = holder.options.bound(holder.options.expires_us, job.expires_us)
    if expires is not None and age > expires and not holder.has_started:
        return "it was not started before it expired"
    deadline = holder.options.bound(holder.options.deadline_us, job.deadline_us)
    if deadline is not None and holder.now - holder.created_at > deadline:
        return "its deadline has passed"
    return ""


def merge_call(job: NewJob, holder: KeyHolder) -> tuple[str, Options]:
    """Merge a new job into the existing, not yet started job with the same unique key.

    Return the arguments and options that the existing job should now have. Its expiry and deadline are extended, so
    that they are no earlier than those of the new job.
    """
    new_options = job.options
    holder_options = holder.options
    bounds = {
        name: _later_bound(
            holder_options.bound(getattr(holder_options, name), getattr(job, name)),
            new_options.bound(getattr(new_options, name), getattr(job, name)),
            holder,
        )
        for name in ("expires_us", "deadline_us")
    }
    if not takes_arguments(job):
        return holder.args, _with_bounds(holder_options, job, bounds)
    latest = replace(
        new_options,
        batch=holder_options.batch,
        fire=holder_options.fire,
        trace=holder_options.trace,
        lifted_us=holder_options.lifted_us,
        false_starts=holder_options.false_starts,
    )
    latest = replace(latest, order=holder_options.order, order_continues=holder_options.order_continues)
    return job.args, _with_bounds(latest, job, bounds)


def parents_to_relax(call_parents: Mapping[bytes, str], holder_parents: Mapping[bytes, str]) -> list[bytes]:
    """Return the parents whose outcome a job should ignore, after a new call with its unique key is merged into it.

    A job is skipped if a parent does not end as required. The merged job also does the new call's work, so it must not
    be skipped over a condition that only an earlier call set.

    `call_parents` and `holder_parents` map parent ids to required outcomes, for the new call and for the existing job.
    If the new call adds a parent, the result is empty, because each call's parents are then tracked separately.
    """
    if not call_parents.keys() <= holder_parents.keys():
        return []
    if len(holder_parents) > 1 and any(
        need not in (ParentEnd.END, holder_parents[parent]) for parent, need in call_parents.items()
    ):
        # The two enqueue calls require different outcomes of a parent. Keep every condition, or the job might run in a
        # case that neither call allowed.
        return []
    return [
        parent
        for parent, need in sorted(holder_parents.items())
        if need not in (ParentEnd.END, call_parents.get(parent))
    ]


def first_position_of_call(last_position: int) -> int:
    """Return the first index for the parent jobs that a new enqueue call adds to an existing job.

    Calls with the same unique key are merged into one job, and each call numbers its parents in its own block of
    indexes. The result is the start of the first block after `last_position`. When the blocks run out, further calls
    share the last block.
    """
    next_block = POSITIONS_PER_CALL * (1 + last_position // POSITIONS_PER_CALL)
    return next_block if next_block <= MAX_POSITION else last_position + 1


def takes_arguments(job: NewJob) -> bool:
    """Return whether a new enqueue call replaces the arguments of an existing job with the same unique key."""
    return job.rerun or job.on_conflict == "debounce"


def merged_flags(job: NewJob, holder: KeyHolder) -> int:
    """Return the bit flags of an existing job after a new enqueue call with the same unique key is merged into it."""
    return holder.flags & ~_OPTION_FLAGS | int(job.flags) & _OPTION_FLAGS if takes_arguments(job) else holder.flags


def next_due(job: NewJob, holder: KeyHolder) -> int | None:
    """Return when an existing job is due, after another enqueue call with the same unique key.

    The result is None if the job has no scheduled time.

    Only debouncing changes the due time. It postpones the job by the debounce window or by the new call's delay,
    whichever is longer. The option `max_wait` limits this postponement, so that a constant stream of calls cannot
    postpone the job forever. The job is never due before an explicit `run_at` of the new call.
    """
    if job.on_conflict != "debounce":
        return holder.run_at
    due = holder.now + max(job.debounce_us, job.delay_us)
    if job.max_wait_us:
        due_now = holder.now if holder.run_at is None else holder.run_at
        due = min(due, max(due_now, holder.created_at + job.max_wait_us))
    return due if job.run_at is None else max(due, job.run_at)


def _later_bound(holder_us: int | None, new_us: int | None, holder: KeyHolder) -> int | None:
    """Return the expiry (or deadline) for an existing job after a new call with the same unique key is merged into it.

    This is the later of the two values, or None if either of them is None. It is measured from the time at which the
    existing job was enqueued.
    """
    return None if holder_us is None or new_us is None else max(holder_us, holder.now - holder.created_at + new_us)


def _with_bounds(options: Options, job: NewJob, bounds: dict[str, int | None]) -> Options:
    """Return the job options with the expiry and deadline in `bounds`.

    A value equal to the task's default is not stored.
    """
    task_defaults = {"expires_us": job.expires_us, "deadline_us": job.deadline_us}
    own = {name: None if us == task_defaults[name] else us for name, us in bounds.items()}
    return replace(options, backdated_us=0, **own)
