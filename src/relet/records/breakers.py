"""A circuit breaker."""

from __future__ import annotations

from datetime import datetime

from relet.job.breaker import BreakerState
from relet.records.record import Record
from relet.records.shown import Said
from relet.store.port.rows import BreakerRow


class BreakerStatus(Record, frozen=True):
    """One circuit breaker."""

    name: str
    """That of a task begins with "task:", that of a queue with "queue:"."""
    state: BreakerState
    """closed, open (nothing passes), or half-open (probes may)."""
    rule: str
    """When it trips and how it tries again, in words."""
    failures: int
    """The current number of failures in a row."""
    trips: int
    """How often it has opened by itself."""
    opened_at: datetime | None
    probe_at: datetime | None
    """When trial runs may begin. None if the breaker is closed, or stays open until a person closes it."""
    probes_out: int
    because: Said
    """Why it is open."""
    last_error: Said
    changed_by: Said
    """Who opened or closed it last; "relet" if it did so by itself."""
    changed_at: datetime

    @classmethod
    def of(cls, row: BreakerRow, now: int) -> BreakerStatus:
        """The record of a row."""
        state = row.status.state(now)
        return cls._from(
            row, row.status, state=state, rule=str(row.rule), probes_out=row.out, last_error=row.status.error
        )
