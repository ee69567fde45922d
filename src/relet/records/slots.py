"""A slot of a supervisor, and what its programs have printed."""

from __future__ import annotations

from relet.records.record import Record
from relet.records.shown import Said


class SlotInfo(Record, frozen=True):
    """One process of a program under `relet up`."""

    name: str
    program: str
    kind: str
    """worker, web or other."""
    state: str
    """launching, online, standby, draining, stopping, stopped, waiting (for its next start) or errored."""
    pid: int | None
    up_seconds: float | None
    """Since its process was ready."""
    restarts: int
    """Automatic restarts since the supervisor started."""
    recent_ends: int
    """Within the window of its restart policy: too many, and it is errored."""
    running: int
    """For a worker: its running jobs."""
    done: int
    failed: int
    lag_seconds: float | None
    """Of a worker: how long the job that it took last had been ready; 0 when it has found none since."""
    lease_age_seconds: float | None
    """Since its lease was renewed. Null: it has none."""
    draining: int
    """Older processes that finish what they run."""
    cpu_percent: float | None
    """Of one processor, with all that it has started."""
    rss_bytes: int | None
    ailments: list[str]
    """Why it makes no progress: store, lease, loop, thread."""
    trouble: Said
    """Why it is errored, or how it ended last."""
    session: str
    """Of a worker: the one that holds its jobs."""
    queues: list[str]
    """Of a worker: those that it serves; none: all."""
    version: str
    """Of Relet, in a worker's process."""
    command: list[str]


class OutputLine(Record, frozen=True):
    """A line that a supervised program has printed."""

    at: str
    slot: str
    text: Said
