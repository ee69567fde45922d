"""Store methods for operators' tools. The rules for all store methods are in `store.py`.

They cover bulk actions, pausing or throttling customers, groups of similar failures, saved searches and app releases.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from relet.job.cause import CauseHistory
from relet.job.customer import CustomerHold
from relet.job.job import TimeLimits
from relet.job.state import State
from relet.store.port.rows import DeadRow, JobRow

OPEN_BULK_STATES = ("selecting", "running", "undoing")
"""The states of a bulk action that has work left. The others are "done", "stopped" and "undone"."""


class BulkRow(NamedTuple):
    """A bulk action, which applies one change to many jobs.

    The store treats `request` and `position` as opaque text.
    """

    id: bytes
    request: str
    state: str
    position: str
    created_by: str
    created_at: int
    ended_at: int | None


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
    """Whether the job is a flow that has started, or a job that rolls back a flow's completed steps."""
    is_held: bool
    """Whether the job was postponed because its customer is paused or throttled."""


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
        """Take the exclusive right to run the next step of a bulk action, for `lease_us`.

        Returns None if the action has finished, or if another caller has that right (the lease).
        """
        ...

    def fence_bulk(self, row: BulkRow, token: bytes) -> AbstractContextManager[list[BulkItem] | None]:
        """Open a transaction for one step of a bulk action, if the caller still has the lease from `lease_bulk`.

        Yields a list. The `with` block appends the jobs that it has handled, and these are committed together with all
        its store calls. Neither the lease nor the bulk action's state can change until the block ends.

        Yields None instead if the lease was lost or the bulk action's state has changed.
        """
        ...

    def settle_bulk(self, row: BulkRow, token: bytes, items: Sequence[BulkItem], state: str) -> None:
        """Record the result of one step of a bulk action, and give up the lease from `lease_bulk`.

        `state` is the action's new state. It is ignored if an operator has stopped or undone the action in the
        meantime. Does nothing if the lease was lost.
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
        """Do the same as `prioritize` for many jobs in one transaction. Ready jobs are requeued oldest first."""
        ...

    def snooze_many(
        self, due: Mapping[bytes, int | None], limits: Mapping[bytes, TimeLimits] | None = None
    ) -> dict[bytes, State | None]:
        """Change the due times of many jobs in one transaction, as `snooze` does for one job.

        To restore the expiries and deadlines that an earlier snooze has dropped, pass them as `limits`.
        """
        ...

    def resolve_many_dead(
        self, notes: Mapping[bytes, str], resolved: bool, by: str, epochs: Mapping[bytes, int] | None = None
    ) -> list[bytes]:
        """Mark several dead letters as resolved or unresolved, and return the ids of those that changed.

        `notes` maps each job's id to its note. `epochs` optionally maps it to the number of the run in which the job
        died. A job is then skipped if it has since been retried and has died again.
        """
        ...

    def delete_many_finished(self, job_ids: Sequence[bytes]) -> dict[bytes, State]:
        """Delete the jobs that `delete_job` would delete, and return their former states. Skips all others."""
        ...

    def delete_many_dead(self, job_ids: Sequence[bytes]) -> list[bytes]:
        """Delete the dead letters that `delete_dead` would delete, and return their ids. Skips all others."""
        ...

    def back_up(self, job_ids: Sequence[bytes]) -> dict[bytes, str]:
        """Serialize all rows of each finished job, except the steps of a flow, into a text that `restore` accepts."""
        ...

    def restore(self, backups: Mapping[bytes, str]) -> list[bytes]:
        """Re-create deleted jobs from the texts of `back_up`, and return their ids. Skips a job whose id is in use."""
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
        """Update the history of failure causes (groups of dead letters with similar errors).

        Only the unresolved dead letters that failed at or after `since` are read, and at most the latest 10,000.
        Webhooks are notified once of each cause that is new or has recurred.
        """
        ...

    def note_cause(self, cause: str, note: str, by: str) -> bool:
        """Replace the operator's note on a group of similar failures. Returns False if the group has no history."""
        ...

    def save_view(self, name: str, query: str, by: str) -> None:
        """Save a search query under a name (a "view"), replacing any view of that name."""
        ...

    def delete_view(self, name: str) -> bool:
        """Delete a saved search query (a "view"). Returns False if it does not exist."""
        ...

    def mark_release(self, name: str) -> None:
        """Record the time at which the first worker of this release started. Later calls change nothing."""
        ...

    def prune_admin(self, older_us: int, limit: int) -> bool:
        """Delete bulk actions that finished more than `older_us` ago, and old customer pauses, throttles and failure
        causes.

        Returns True if there may be more to delete.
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
        """Return a page of the bulk action's items that have this outcome, oldest first."""
        ...

    def waiting_bulk_items(self, action_id: bytes, limit: int, before: bytes | None) -> list[BulkItem]:
        """Return a page of the jobs that a bulk action has yet to handle and that are in the state `waiting`.

        The newest come first, starting before the job id `before`. Only `limit` of the action's pending jobs are
        examined, so a short page is not necessarily the last.
        """
        ...

    def jobs_by_id(self, job_ids: Sequence[bytes]) -> dict[bytes, JobRow]:
        """Return the row of each of these jobs that exists."""
        ...

    def dead_letters(self, job_ids: Sequence[bytes]) -> dict[bytes, DeadRow]:
        """Return the dead letter of each of these jobs that has one."""
        ...

    def job_ties(self, job_ids: Sequence[bytes]) -> dict[bytes, JobTies]:
        """Return for each job whether it has parents, is a flow, or is postponed by a customer's pause or throttle."""
        ...

    def bulk_counts(self, action_id: bytes) -> dict[str, int]:
        """Count the jobs of a bulk action by outcome."""
        ...

    def holds(self) -> list[CustomerHold]:
        """Return the customer pauses and throttles that are in force."""
        ...

    def customer_jobs(self, since_at: int, cap: int) -> list[tuple[str, str, str, str | None, str]]:
        """Return (state, task, args, options, error) of recent jobs, so that they can be grouped by customer.

        Covers the newest `cap` jobs of each unfinished state, and up to `cap` unresolved dead letters that failed since
        `since_at`.
        """
        ...

    def older_customer_jobs(
        self, state: State, skip: int, without: str, cap: int
    ) -> list[tuple[str, str, str, str | None, str]]:
        """Return (state, task, args, options, error) for up to `cap` of the oldest jobs that wait to run in this
        `state`.

        `customer_jobs` reads only the newest jobs, and one busy customer may own all of those. This method finds the
        jobs of the other customers.

        It leaves out the newest `skip` jobs, which the caller has already read. It also leaves out jobs whose arguments
        or options contain the text `without`, which is the busy customer's id. At most ten times `cap` jobs are
        examined.
        """
        ...

    def customer_usage(self, since_at: int, cap: int) -> list[tuple[str, str | None, str, str, str]]:
        """Return (args, options, kind, unit, amount) of the usage recorded since `since_at`, among the newest `cap`
        entries.
        """
        ...

    def cause_histories(self, causes: Sequence[str]) -> dict[str, CauseHistory]:
        """Return the stored history of each of these groups of similar failures, by the group's key."""
        ...

    def views(self) -> list[tuple[str, str, str]]:
        """Return (name, query, author) of each saved search query, sorted by name."""
        ...

    def releases(self, since_at: int) -> list[tuple[str, int]]:
        """Return (name, start time of its first worker) of each release since `since_at`, oldest first."""
        ...

    def queue_head(self, queue: str, limit: int) -> list[tuple[bytes, str, str | None]]:
        """Return (job id, task, worker requirements) of the first ready jobs of a queue.

        This is used to find jobs that no worker is able to run, because such jobs pile up at the front of their queue.
        """
        ...
