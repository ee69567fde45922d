"""The kinds of pending maintenance work.

One query checks for all of them, instead of one query per maintenance task.
"""

from __future__ import annotations

from enum import Enum, auto


class PendingWork(Enum):
    """The kinds of maintenance work that may be pending.

    The members must be in the same order as the columns of the SQL statement `pending_work`.
    """

    DUE = auto()
    """Some delayed jobs may be able to run soon.

    This is set when a scheduled job is nearly due, a pause is about to end, or a concurrency or rate limit must soon be
    checked again. It is also set if a circuit breaker has closed and its jobs are still postponed.
    """
    SCHEDULES = auto()
    """A schedule may have to create a job: it is due soon, was triggered, or waits for another schedule."""
    CONTINUOUS = auto()
    """A task that runs in an endless loop (`continuous=True`) has an unfinished job."""
    CANCELS = auto()
    END_NOTICES = auto()
    """A job has died or was cancelled, and may have a handler to start."""
    UNRESOLVED = auto()
    """Some new jobs still need a check of whether their dependencies and limits allow them to run.

    Jobs that are enqueued in the application's own transaction get this check later, from `Store.resolve_dependencies`.
    """
    FAN_OUT = auto()
    ORDER_KEYS = auto()
    """Some jobs exist that must run one at a time and in order (the option `order`)."""
    FLOWS = auto()
    """An event, or the outcome of a child job, has not been delivered to its flow yet."""
    WAITING = auto()
    """There is work for the periodic check that repairs stuck jobs and wrong counts.

    That check covers waiting jobs, unfinished batches, and jobs that count against a concurrency or rate limit.
    """
    ENDS = auto()
    """Cleanup, such as deleting old jobs, may be needed because a job run ended in the last two or three minutes."""
    DEAD = auto()
    """A job has become a dead letter in the last two or three minutes."""
    MUTED = auto()
    """The worker should look for new dead letters whose error an operator has muted, and mark them as resolved.

    This flag is set if at least one error is muted and a job run has finished in the last two or three minutes.
    """
    HOLDS = auto()
    BULK = auto()
    BUDGETS = auto()
    """A budget is used up or nearly so, and the alert has not been emitted yet."""
    WEBHOOKS = auto()
    """Webhook messages are waiting to be created or sent."""
    ALERTS = auto()
    """It is time to check whether an alert channel has problems to report."""
    INBOX = auto()
    """The table `inbox` has rows whose task this worker knows, and whose queue accepts new jobs."""
    READY = auto()
    """Some jobs may be ready. If no worker may take them, they must be checked for an expiry or a deadline."""
    SESSION_CHANGED = auto()
    """The store has news for this idle worker, which the worker must fetch with `Store.poll_session`.

    The news may be that an operator has asked it to exit, that its lease has expired or ended, or that a circuit
    breaker is open.
    """
    DEPTH = auto()
    """The job counts of the queues are due to be recorded."""
