"""What all records have in common."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import cache
from typing import Any, Self, cast
from uuid import UUID

import msgspec

from relet.job.moment import from_at

KNOWN_AS = {
    "AttemptInfo": "AttemptOut",
    "AuditEntry": "AuditOut",
    "Backfill": "BackfilledOut",
    "BatchInfo": "BatchOut",
    "BondInfo": "BondOut",
    "BreakerStatus": "BreakerOut",
    "BudgetInfo": "BudgetOut",
    "CauseInfo": "CauseOut",
    "Change": "ChangeOut",
    "Changes": "BulkOut",
    "Checkup": "DoctorOut",
    "Cost": "CostOut",
    "DeadCounts": "DeadStats",
    "DeadJob": "DeadOut",
    "DeadStats": "DeadStatsOut",
    "Delivery": "DeliveryOut",
    "DeliveryTry": "DeliveryTryOut",
    "EnqueuedJob": "EnqueuedOut",
    "Finding": "FindingOut",
    "FiringInfo": "FiringOut",
    "Health": "HealthOut",
    "JobInfo": "JobOut",
    "KeyInfo": "LimitKeyOut",
    "LeaseInfo": "LeaseOut",
    "LimitInfo": "LimitOut",
    "LogEntry": "LogOut",
    "MutedCause": "MutedOut",
    "OutputLine": "LineOut",
    "ProblemInfo": "ProblemOut",
    "QueueHealth": "QueueHealthOut",
    "QueueInfo": "QueueOut",
    "QueueUptime": "QueueUptimeOut",
    "RecoveredWorker": "ReclaimedOut",
    "RoutineStatus": "RoutineOut",
    "ScaleHint": "ScaleOut",
    "ScheduleCounts": "ScheduleCountsOut",
    "ScheduleStatus": "ScheduleOut",
    "ShareInfo": "ShareOut",
    "SlotInfo": "SlotOut",
    "Span": "SpanOut",
    "Spans": "SpansOut",
    "Status": "StatusOut",
    "TaskInfo": "TaskOut",
    "TokenInfo": "TokenOut",
    "Uptimes": "UptimeOut",
    "UsageEntry": "UsageOut",
    "WebhookInfo": "WebhookOut",
    "Who": "WhoOut",
    "WhyJob": "WhyOut",
    "WhySchedule": "WhyScheduleOut",
    "WorkerHealth": "WorkerHealthOut",
    "WorkerInfo": "WorkerOut",
}
"""The names that records have had in the description of the HTTP API since its first release: generated clients go by them.
A new record stands there under the name of its class."""


class Record(msgspec.Struct, frozen=True):
    """One thing as it stood when it was read: the same for Python, for `--json` and over HTTP.

    Ids are UUIDs, moments are UTC datetimes, and counts at their cap mean "at least". Later versions may add fields; none is
    removed or changes its meaning. A field that has another name in JSON says so by `field(name=…)`.
    """

    @classmethod
    def _from(cls, /, *rows: object, **given: Any) -> Self:
        """Build the record. A field that is not given takes the value of the same name from the first of `rows` that has one,
        with moments and ids converted; else its default."""
        for row in rows:
            for name, convert in _fields(cls):
                if name not in given and hasattr(row, name):
                    value = getattr(row, name)
                    given[name] = value if convert is None or value is None else convert(value)
        return cls(**given)


@cache
def _fields(kind: type[Record]) -> list[tuple[str, Callable[[Any], Any] | None]]:
    return [(field.name, _converter(field.type)) for field in msgspec.structs.fields(kind)]


def _converter(kind: object) -> Callable[[Any], Any] | None:
    if kind in (datetime, datetime | None):
        return from_at
    return (lambda value: UUID(bytes=value)) if kind in (UUID, UUID | None) else None


def data_of(text: str | None) -> dict[str, Any]:
    """A stored JSON object. What somebody else wrote into the row, and is none, is shown as text and hinders nobody."""
    if not text:
        return {}
    found = value_of(text)
    return cast("dict[str, Any]", found) if isinstance(found, dict) else {"unreadable": text}


def value_of(text: str | None) -> Any:
    """Stored JSON as a value; text that is none, as it is."""
    if text is None:
        return None
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def words_of(text: str | None) -> list[str]:
    """A stored JSON list of words."""
    found = value_of(text)
    return [str(word) for word in cast("list[object]", found)] if isinstance(found, list) else []
