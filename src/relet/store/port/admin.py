"""The store methods behind the admin commands and pages.

They cover bulk actions on jobs, pausing or throttling a customer's jobs, groups of similar failures, saved searches and
deployed app versions. `store.py` has the rules that apply to all store methods.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from relet.job.job import TimeLimits
from relet.job.state import State
from relet.rules.limits.customer import CustomerHold
from relet.rules.monitoring.cause import CauseHistory
from relet.store.port.problems import ReadyJob
from relet.store.port.rows import DeadRow, JobRow

OPEN_BULK_STATES = ("selecting", "running", "undoing")
"""The states of a bulk action that has work left. The others are "done", "stopped" and "undone"."""


class BulkRow(NamedTuple):
    """A stored bulk action, which applies one change to many jobs.

    The store does not interpret `request` (what to do) or `position` (how far the action has got).
    """

    id: bytes
    request: str
    state: str
    position: str
    created_by: str
    created_at: int
    ended_at: int | None


class CustomerJob(NamedTuple):
    """A job that is counted for its customer, who is named in its arguments or options."""

    state: str
    task: str
    args: str
    options: str | None
    error: str = ""
    """The error of a dead job."""


class CustomerUsage(NamedTuple):
    """An entry of usage or cost, with the arguments and options of the job that reported it."""

    args: str
    options: str | None
    kind: str
    unit: str
    amount: str


class BulkItem(NamedTuple):
    """A job that a bulk action has selected."""

    job_id: bytes
    outcome: str
    """What the bulk action has done with this job: "pending" at first, and then "done" or "skipped".

    If the bulk action is undone, "done" becomes "undone", or "kept" if the job stays changed.
    """
    was: str
    why: str = ""


class JobTies(NamedTuple):
    """Facts that decide how a bulk action treats a job, such as whether the job has parents or is a flow."""

    has_parents: bool
    is_flow: bool
    """Whether the job is a flow that has started, or a job that undoes a flow's completed steps."""
    scheduled_for: int | None
    """When the job is due, or None if it is not scheduled for later.

    It is also None if the job is delayed only because an operator has paused or throttled its customer, or because a
    circuit breaker is open.
    """


class DeadLetterFacts(NamedTuple):
    """A saved copy of a dead letter's fields, with which an operator's retry of the job can be undone.

    The error of the last attempt is not included.
    """

    epoch: int
    reason: str
    attempt: int
    crashes: int
    failed_at: int
    resolved_at: int | None
    resolved_by: str | None
    notes: str | None


class AdminPort(Protocol):
    """Store methods that change bulk actions, customer pauses and throttles, failure groups, saved searches and
    releases.
    """

    def begin_bulk(self, action_id: bytes, request: str, by: str) -> None:
        """Add a bulk action in the state "selecting". Repeating the call does not add a second one."""
        ...

    def lease_bulk(self, action_id: bytes, token: bytes, lease_us: int) -> BulkRow | None:
        """Lock a bulk action, such as a mass retry, for `lease_us` microseconds, in order to process its next jobs.

        Returns None if the action has finished, or if another caller has locked it.
        """
        ...

    def fence_bulk(self, row: BulkRow, token: bytes) -> AbstractContextManager[list[BulkItem] | None]:
        """Open a transaction in which a bulk action, such as a mass retry, changes its next jobs.

        The `with` block receives an empty list, and must append a `BulkItem` for each job that it handles. The items
        are committed together with the block's store calls. Until then, no other process can take over the bulk action
        or change its state.

        If that has already happened since `lease_bulk`, the block receives None instead of a list.
        """
        ...

    def settle_bulk(self, row: BulkRow, token: bytes, items: Sequence[BulkItem], state: str) -> None:
        """Save the progress of a bulk action, such as a mass retry, and release the lock taken with `lease_bulk`.

        Does nothing if the caller has already lost that lock. `state` becomes the action's new state, unless an
        operator has stopped or undone the action in the meantime.
        """
        ...

    def move_bulk(self, action_id: bytes, former: Sequence[str], state: str) -> bool:
        """Change the state of a bulk action. Returns False if it was in none of the `former` states."""
        ...

    def undo_retries(self, letters: Sequence[tuple[bytes, DeadLetterFacts]]) -> list[bytes]:
        """Move retried jobs back to the dead letters as they were, and return their ids.

        Skips jobs that have started since.
        """
        ...

    def prioritize_many(self, priorities: Mapping[bytes, int]) -> dict[bytes, State | None]:
        """Change the priorities of many jobs in one transaction. Ready jobs are requeued oldest first."""
        ...

    def snooze_many(
        self, due: Mapping[bytes, int | None], limits: Mapping[bytes, TimeLimits] | None = None
    ) -> dict[bytes, State | None]:
        """Reschedule many jobs in one transaction, as `snooze` does for one job.

        If a job is postponed past its expiry or deadline, that expiry or deadline is removed. To restore it when you
        reverse the postponement, pass the old values as `limits`.
        """
        ...

    def resolve_many_dead(
        self, notes: Mapping[bytes, str], resolved: bool, by: str, epochs: Mapping[bytes, int] | None = None
    ) -> list[bytes]:
        """Mark several dead letters as resolved or unresolved, and return the ids of those that changed.

        - `notes`: the note to save, by job id.
        - `epochs`: for each job, the number of the failed run that the caller looked at. If the job has been retried
          and has failed again since then, it is skipped, because the caller has not seen the new failure.
        """
        ...

    def delete_many_finished(self, job_ids: Sequence[bytes], *, for_good: bool = False) -> dict[bytes, State]:
        """Delete many finished jobs, and return their former states. Skips the jobs that `delete_job` would not delete."""
        ...

    def delete_many_dead(self, job_ids: Sequence[bytes], *, for_good: bool = False) -> list[bytes]:
        """Delete many dead letters, and return their ids. Skips those that `delete_dead` would not delete."""
        ...

    def back_up(self, job_ids: Sequence[bytes]) -> dict[bytes, str]:
        """Serialize each finished job to text, from which `restore` can re-create it. A flow's steps are not included."""
        ...

    def restore(self, backups: Mapping[bytes, str]) -> list[bytes]:
        """Re-create deleted jobs from the backups that `back_up()` returned, and return the ids of the restored jobs.

        A job is skipped if its id already exists.
        """
        ...

    def put_hold(self, field: str, value: str, rate: str, until_at: int | None, by: str, reason: str) -> None:
        """Pause a customer's jobs, or throttle them to a rate.

        Replaces any earlier pause or throttle of that customer.
        """
        ...

    def end_hold(self, name: str) -> bool:
        """End a customer's pause or throttle. Returns False if it was not in force."""
        ...

    def park(self, job_ids: Sequence[bytes], hold: str) -> list[bytes]:
        """Postpone jobs because their customer is paused or throttled, and return the ids of the postponed jobs.

        `hold` is the name of that pause or throttle. Only jobs that are ready, or that wait for a per-key limit, are
        affected.
        """
        ...

    def wake_held(self, limit: int) -> int:
        """Wake jobs that were postponed for a paused or throttled customer, if they may run now.

        Wakes at most `limit` jobs per customer, and returns the total number.
        """
        ...

    def track_causes(self, since: int = 0) -> None:
        """Group dead letters by similar errors, and update the history of each group.

        Webhooks are notified once when an error first appears, and once each time it comes back. This reads at most the
        latest 10,000 unresolved dead letters, and skips any that failed before `since`.
        """
        ...

    def note_cause(self, cause: str, note: str, by: str) -> bool:
        """Replace the operator's note on a group of similar failures. Returns False if no such group is stored."""
        ...

    def save_view(self, name: str, query: str, by: str) -> None:
        """Save a search query under a name (a "view"), replacing any view of that name."""
        ...

    def delete_view(self, name: str) -> bool:
        """Delete a saved search query (a "view"). Returns False if it does not exist."""
        ...

    def mark_release(self, name: str) -> None:
        """Record the time at which the first worker with this version of the app started. Later calls change nothing."""
        ...

    def prune_admin(self, older_us: int, limit: int) -> bool:
        """Delete old administrative records. Return True if there may be more to delete.

        These records are:
        - bulk actions that finished more than `older_us` ago
        - pauses and throttles of customers
        - the history of groups of similar failures
        """
        ...


class AdminInsights(Protocol):
    """Read-only queries for bulk actions, customer pauses and throttles, failure groups, saved searches and releases."""

    def bulk_actions(self, limit: int, only: bytes | None = None) -> list[BulkRow]:
        """Return the newest bulk actions, or just the one whose id is `only`."""
        ...

    def open_bulk_actions(self) -> list[bytes]:
        """Return the ids of the bulk actions that have work left, oldest first."""
        ...

    def bulk_items(self, action_id: bytes, outcome: str, limit: int, after: bytes | None = None) -> list[BulkItem]:
        """Return a page of the jobs that a bulk action has handled with this outcome, such as "skipped", oldest first."""
        ...

    def waiting_bulk_items(self, action_id: bytes, limit: int, before: bytes | None) -> list[BulkItem]:
        """Return a page of a bulk action's unprocessed jobs, keeping only the jobs in the state `waiting`.

        The page starts below the job id `before`, newest first. `limit` is applied before the filter on state, so more
        pages may follow a short page.
        """
        ...

    def jobs_by_id(self, job_ids: Sequence[bytes]) -> dict[bytes, JobRow]:
        """Return the row of each of these jobs that exists."""
        ...

    def dead_letters(self, job_ids: Sequence[bytes]) -> dict[bytes, DeadRow]:
        """Return the dead letter of each of these jobs that has one."""
        ...

    def job_ties(self, job_ids: Sequence[bytes]) -> dict[bytes, JobTies]:
        """Return these facts about each job, by job id.

        - Whether it depends on other jobs.
        - Whether it is a flow.
        - When it is due, unless a customer's pause or throttle, or a circuit breaker, has postponed it.
        """
        ...

    def bulk_counts(self, action_id: bytes) -> dict[str, int]:
        """Count the jobs of a bulk action by outcome."""
        ...

    def holds(self) -> list[CustomerHold]:
        """Return the customer pauses and throttles that are in force."""
        ...

    def customer_jobs(self, since_at: int, cap: int) -> list[CustomerJob]:
        """Return recent jobs, so that they can be grouped by customer.

        Covers the newest `cap` jobs of each unfinished state, and up to `cap` unresolved dead letters that failed since
        `since_at`.
        """
        ...

    def older_customer_jobs(self, state: State, skip: int, without: str, cap: int) -> list[CustomerJob]:
        """Sample the oldest jobs in `state`, to find more customers when one customer has most of the newest jobs.

        - `skip`: how many of the newest jobs to ignore, because the caller has already read them with `customer_jobs`.
        - `without`: the id of that busy customer. A job is ignored if its arguments or options contain this id.
        - `cap`: the maximum number of jobs to return. At most ten times as many are examined.
        """
        ...

    def customer_usage(self, since_at: int, cap: int) -> list[CustomerUsage]:
        """Return the resource usage, such as tokens, that jobs have reported since `since_at`, for totals by customer.

        Only the newest `cap` reports are read.
        """
        ...

    def cause_histories(self, causes: Sequence[str]) -> dict[str, CauseHistory]:
        """Return the stored history of each of these groups of similar failures, by the group's key."""
        ...

    def views(self) -> list[tuple[str, str, str]]:
        """Return (name, query, author) of each saved search query, sorted by name."""
        ...

    def releases(self, since_at: int) -> list[tuple[str, int]]:
        """Return the versions of the app that were deployed since `since_at`, oldest first.

        Each item has the version's name and the time at which its first worker started.
        """
        ...

    def unfinished_tasks(self, cap: int) -> set[str]:
        """Return the tasks of the unfinished jobs, among at most `cap` jobs in each state."""
        ...

    def queue_head(self, queue: str, limit: int) -> list[ReadyJob]:
        """Return the first ready jobs of a queue.

        This is used to find jobs that no worker is able to run, because such jobs pile up at the front of their queue.
        """
        ...
