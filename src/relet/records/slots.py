"""Records for the processes that `relet up` supervises, and for their output."""

from __future__ import annotations

from relet.records.record import Record, RedactedText


class SlotInfo(Record, frozen=True):
    """The status of one process that the `relet up` supervisor runs."""

    name: str
    program: str
    kind: str
    """The kind of program: worker, web or other."""
    state: str
    """The state: launching, online, standby, draining, stopping, stopped, waiting (for its next start) or errored."""
    pid: int | None
    up_seconds: float | None
    """The time since the process became ready."""
    restarts: int
    """The number of automatic restarts since the supervisor started."""
    recent_ends: int
    """How often the process has exited recently. After too many exits, it is "errored" and no longer restarted."""
    running: int
    """The number of running jobs, if the process is a worker."""
    done: int
    failed: int
    lag_seconds: float | None
    """For a worker, the queue latency of the last job that it picked up: how long that job had been ready.

    The value is 0 if the worker has found no job to run since then.
    """
    lease_age_seconds: float | None
    """The time since the worker's lease was last renewed, or null if it has no lease."""
    draining: int
    """The number of old processes that this one has replaced, but that are still finishing their jobs."""
    cpu_percent: float | None
    """The CPU usage of the process and its descendants, in percent of one core."""
    rss_bytes: int | None
    ailments: list[str]
    """The reasons why the worker is unhealthy: "store" (the database does not reply), "lease" (it has no lease), "loop"
    (its event loop is blocked) or "thread" (an internal thread has died).
    """
    trouble: RedactedText
    """If the state is "errored", the reason. In any other state, a description of how the process last exited."""
    session: str
    """For a worker, the id under which this process is registered in the database. It changes with each restart."""
    queues: list[str]
    """The queues that a worker serves. An empty list means all queues."""
    version: str
    """The version of Relet in a worker's process."""
    command: list[str]


class OutputLine(Record, frozen=True):
    """One line of output from a process that `relet up` runs, as shown by `relet up logs`."""

    at: str
    slot: str
    text: RedactedText
