"""The rows behind the admin commands and pages, such as those of bulk actions and of jobs by customer."""

from typing import NamedTuple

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
    sort_id: bytes | None = None
    """The job's key in the order of enqueues, by default its id. Only the first write of an item stores it."""


class JobTies(NamedTuple):
    """Facts that decide how a bulk action treats a job, such as whether the job has parents or is a flow."""

    has_parents: bool
    is_flow: bool
    """Whether the job is a flow that has started, or a job that undoes a flow's completed steps."""
    scheduled_for: int | None
    """When the job is due, or was due before a failed dependency cancelled it. None if it is not scheduled for later.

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
