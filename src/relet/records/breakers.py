"""The record for a circuit breaker."""

from __future__ import annotations

from datetime import datetime

from relet.records.record import Record, RedactedText
from relet.rules.limits.breaker import BreakerState
from relet.store.port.rows import BreakerRow


class BreakerStatus(Record, frozen=True):
    """The status of one circuit breaker."""

    name: str
    """The breaker's name. A task's breaker starts with "task:", and a queue's with "queue:"."""
    state: BreakerState
    """The state: closed (jobs and calls run), open (none run), or half-open (a few run, to test for recovery)."""
    rule: str
    """A readable description of when the breaker opens and how it recovers."""
    failures: int
    """The current number of consecutive failures."""
    trips: int
    """The number of times that the breaker has opened automatically."""
    opened_at: datetime | None
    probe_at: datetime | None
    """The time at which the open breaker starts to allow trial runs, which test whether the service has recovered.

    None if the breaker is closed, or if it stays open until an operator closes it.
    """
    probes_out: int
    """The number of trial runs that the half-open breaker has let through, and that have not finished yet."""
    because: RedactedText
    """The reason why the breaker is open."""
    last_error: RedactedText
    changed_by: RedactedText
    """The user who last opened or closed the breaker, or "relet" if that happened automatically."""
    changed_at: datetime

    @classmethod
    def of(cls, row: BreakerRow, now: int) -> BreakerStatus:
        """Build the record from a store row."""
        state = row.status.state(now)
        return cls._from(
            row, row.status, state=state, rule=str(row.rule), probes_out=row.out, last_error=row.status.error
        )
