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
    """Something is due soon: a scheduled job, the end of a pause, or a recheck of jobs that wait for a per-key limit.

    Also set if a circuit breaker has closed, but jobs that it postponed are still waiting.
    """
    SCHEDULES = auto()
    """A schedule is due soon, was triggered, or waits for another schedule."""
    CONTINUOUS = auto()
    """A task that is scheduled to run continuously has an unfinished job."""
    CANCELS = auto()
    UNRESOLVED = auto()
    """Jobs were enqueued in the application's own transaction, and `Store.resolve_dependencies` must still process
    them.
    """
    FAN_OUT = auto()
    ORDER_KEYS = auto()
    """There are jobs that must run one at a time, in order, because they have an order key."""
    FLOWS = auto()
    """An event, or the outcome of a child job, has not been delivered to its flow yet."""
    WAITING = auto()
    """The consistency check has something to check: a waiting job, reserved capacity in a limit, or an unfinished
    batch.
    """
    ENDS = auto()
    """A run has finished in the last two or three minutes."""
    DEAD = auto()
    """A job has become a dead letter in the last two or three minutes."""
    MUTED = auto()
    """A new dead letter may need to be resolved automatically.

    Set if an operator has chosen to ignore (mute) some kind of failure, and a run has finished in the last two or three
    minutes.
    """
    HOLDS = auto()
    BULK = auto()
    BUDGETS = auto()
    """A budget is used up or nearly so, and the alert has not been emitted yet."""
    WEBHOOKS = auto()
    """An event has not been turned into webhook deliveries yet, or a delivery is ready to be sent."""
    ALERTS = auto()
    """It is time to check whether an alert channel has problems to report."""
    INBOX = auto()
    """A SQL client has requested a job for one of this worker's tasks, through the table `inbox`.

    Requests that wait for a closed queue do not count.
    """
    SESSION_CHANGED = auto()
    """An idle worker has news to fetch with `Store.poll_session`.

    Set if an operator has asked the worker to exit, if its registration has expired or ended, or if a circuit breaker
    is open.
    """
    DEPTH = auto()
    """The job counts of the queues are due to be recorded."""
