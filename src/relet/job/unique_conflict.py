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
"""The size of the block of index numbers that each enqueue call gets for its parent jobs.

Several calls with the same unique key can add parents to one job. A parent's index then shows which call added it.
"""
MAX_POSITION = (1 << 31) - 1
PREVIOUS_RUN_POSITION = -1
"""The special parent index that makes a new job wait for a running job with the same unique key.

It sets this implicit dependency apart from the parents that an enqueue call named.
"""

_OPTION_FLAGS = int(Flag.GATED | Flag.FAIR | Flag.NOTIFY)
"""The stored job flags that are derived from the job's options."""


class KeyHolder(NamedTuple):
    """A snapshot of the job that currently holds a unique key."""

    job_id: bytes
    key: str
    """The unique key as stored.

    If the job waits for a running job with the same key, this is a modified form of that key.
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
    """Whether the current enqueue call is a retry of one that the store has already saved."""
    may_be_skipped: bool
    """Whether the job will be skipped if a parent that it waits for does not end with the required outcome."""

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
    # A flow that has already stored step results counts as started, even if it is not running now.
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
    """Return whether the new job can be dropped as a duplicate without checking the existing job's state or age.

    This is a shortcut for `choose_action`. It assumes that the existing job is not being cancelled or waiting for a
    parent.
    """
    return job.on_conflict == "existing" and not (job.rerun or job.after or _is_bounded(job, holder_options))


def _is_bounded(job: NewJob, holder_options: Options) -> bool:
    """Return whether the existing job with this unique key has an expiry or a deadline."""
    return not (holder_options.expires_us is holder_options.deadline_us is job.expires_us is job.deadline_us is None)


def abandonment_reason(job: NewJob, holder: KeyHolder) -> str:
    """Return why the existing job with this unique key will not do its work, such as a cancellation.

    Return an empty string if it still may.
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
    """Return the arguments and options of a waiting job after a new call with the same unique key is merged into it.

    Its expiry and deadline are extended to cover the new call.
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
    """Return the parent jobs whose outcome should no longer matter once a duplicate enqueue is merged into a job.

    A job is skipped if a parent does not end as required. That must not happen because of a condition that the new call
    did not set.

    `call_parents` and `holder_parents` map parent ids to required outcomes, for the new call and for the existing job.
    If the new call adds a parent, the result is empty, because each call's parents are then tracked separately.
    """
    if not call_parents.keys() <= holder_parents.keys():
        return []
    if len(holder_parents) > 1 and any(
        need not in (ParentEnd.END, holder_parents[parent]) for parent, need in call_parents.items()
    ):
        # Keep every condition on the parent jobs, or the job might run in a case that neither enqueue call allowed.
        return []
    return [
        parent
        for parent, need in sorted(holder_parents.items())
        if need not in (ParentEnd.END, call_parents.get(parent))
    ]


def first_position_of_call(last_position: int) -> int:
    """Return the index at which a duplicate enqueue call starts adding its parent jobs to the existing job.

    Each call gets a new block of indexes after `last_position`. When the blocks run out, further calls share the last
    one.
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
    """Return the new due time of an existing job after another enqueue with the same unique key.

    The result is None if the job has no scheduled time. Only debouncing changes the due time: it postpones the job by
    the debounce window or by the call's delay, whichever is longer. `max_wait` caps both, so that a steady stream of
    calls cannot postpone the job forever. An explicit `run_at` is always respected.
    """
    if job.on_conflict != "debounce":
        return holder.run_at
    due = holder.now + max(job.debounce_us, job.delay_us)
    if job.max_wait_us:
        due_now = holder.now if holder.run_at is None else holder.run_at
        due = min(due, max(due_now, holder.created_at + job.max_wait_us))
    return due if job.run_at is None else max(due, job.run_at)


def _later_bound(holder_us: int | None, new_us: int | None, holder: KeyHolder) -> int | None:
    """Return the later expiry (or deadline) of the existing job and the new call, or None if either has none.

    The result is measured from the time at which the existing job was enqueued.
    """
    return None if holder_us is None or new_us is None else max(holder_us, holder.now - holder.created_at + new_us)


def _with_bounds(options: Options, job: NewJob, bounds: dict[str, int | None]) -> Options:
    """Return the job options with the expiry and deadline in `bounds`.

    A value equal to the task's default is not stored.
    """
    task_defaults = {"expires_us": job.expires_us, "deadline_us": job.deadline_us}
    own = {name: None if us == task_defaults[name] else us for name, us in bounds.items()}
    return replace(options, backdated_us=0, **own)
