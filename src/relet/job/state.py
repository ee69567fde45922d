"""The states of a job, and the transitions between them.

                    ┌────────────── retry, snooze ───────────────┐
                    ▼                                            │
    enqueue ──► scheduled ── due ──► ready ── claim ──► running ─┤
       └──────────────────────────────▲ │                 │      ├─► succeeded
                                      │ │                 │      ├─► cancelled
                                      │ └── cancel ───────┼──────┘
                                      ├─ release, lost ───┘      └─► dead ── manual retry ──► ready
    enqueue ──► waiting ── its parents have finished and its limits admit it ──► ready, scheduled, or cancelled

A job with keyed limits goes from scheduled or dead to waiting, and becomes ready when its limits admit it again.
A job that was cancelled because of a dead job returns to waiting if that job is retried with its dependents.
"""

from __future__ import annotations

from enum import StrEnum


class State(StrEnum):
    """The state of a job: waiting, scheduled, ready, running, succeeded, cancelled or dead.

    A "waiting" job is held back by jobs that must finish first, or by a rate or concurrency limit. A "scheduled" job
    waits for its start time, and a "ready" job only for a free worker. A "dead" job has failed permanently.

    A job is in exactly one state at a time. The database has a table for each state, except that "succeeded" and
    "cancelled" share the table `finished`. The job has a row in the table of its current state.
    """

    WAITING = "waiting"
    SCHEDULED = "scheduled"
    READY = "ready"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    CANCELLED = "cancelled"
    DEAD = "dead"

    @property
    def ended(self) -> bool:
        """Whether the state is final. Only a manual retry reopens a dead job, and optionally its dependents."""
        return self in ENDED


ENDED = frozenset({State.SUCCEEDED, State.CANCELLED, State.DEAD})

STATE_SYNONYMS = {
    **dict.fromkeys(("failed", "failure", "error", "discarded"), "dead"),
    **dict.fromkeys(("queued", "pending", "available", "enqueued"), "ready"),
    **dict.fromkeys(("done", "completed", "success", "finished"), "succeeded"),
    **dict.fromkeys(("active", "started", "executing"), "running"),
    **dict.fromkeys(("retrying", "delayed"), "scheduled"),
}
"""State names of other job systems, mapped to Relet's states."""
