"""The status and health that a worker reports about itself."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from relet.runtime.clock import SECOND
from relet.work.consumer_thread import ConsumerThread
from relet.work.executors.event_loop import LoopExecutor
from relet.work.heartbeat_thread import HeartbeatThread

MIN_STALL_US = 3 * SECOND
MAX_STALL_US = 60 * SECOND
"""The upper bound on how long a worker may be stalled before it counts as unhealthy.

The actual limit is the lease duration, clamped between `MIN_STALL_US` and this value.
"""


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A snapshot of a worker's state and health."""

    worker_id: str
    is_running: bool
    active_jobs: int
    max_concurrent_jobs: int
    lease_duration_seconds: float
    active_job_ids: tuple[UUID, ...]
    is_draining: bool
    holds_lease: bool
    healthy: bool
    ailments: tuple[str, ...]
    """The reasons why the worker is unhealthy: "store" (no reply), "lease" (no lease), "loop" (event loop blocked) or
    "thread" (an internal thread has died).
    """
    jobs_completed: int
    jobs_failed: int
    abandoned: int
    """The number of runs since the start that ignored a request to stop. Their threads may still be running."""
    session_id: bytes
    """The id under which the worker is currently registered in the store, or empty if it is not registered."""
    asked: str
    """The command that an operator has sent to the worker: "drain", "stop", or empty if there was none."""
    standby: bool
    """True while the worker is the passive member of an active/standby group, and so claims no jobs."""
    lag_seconds: float
    """How long the most recently claimed job waited in its queue, or 0 if the last poll found no job."""
    lease_age_seconds: float | None
    """The time since the lease was last renewed, or None if the worker has no lease."""


NOT_STARTED = (False, False, True, (), 0, 0, 0, b"", "", False, 0.0, None)
"""The status of a worker that has not started: values for `WorkerStatus.is_draining` and all later fields."""


def ailments(
    started_at: int, now: int, consumer_thread: ConsumerThread, heartbeat_thread: HeartbeatThread, loop: LoopExecutor
) -> tuple[str, ...]:
    """Return the names of the health checks that a running worker fails. The result is empty if it is healthy."""
    heartbeat = heartbeat_thread.heartbeat
    limit_us = min(max(heartbeat.lease_us, MIN_STALL_US), MAX_STALL_US)
    checks: Mapping[str, bool] = {
        "store": consumer_thread.unanswered_us(now) > limit_us,
        "lease": now - max(started_at, heartbeat.deadline) > limit_us,
        "loop": loop.blocked_us(now) > limit_us,
        "thread": not (consumer_thread.alive and heartbeat_thread.alive),
    }
    return tuple(name for name, failed in checks.items() if failed)
