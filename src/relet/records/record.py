"""The base class of all records, and helpers that decode stored JSON."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import cache
from typing import Any, Self, cast
from uuid import UUID

import msgspec

from relet.formats.moment import from_at

OPENAPI_NAMES = {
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
"""The schema names under which records appear in the OpenAPI description.

Generated clients depend on them, so they must not change. A record that is not listed here appears under its class
name.
"""


class Record(msgspec.Struct, frozen=True):
    """A read-only snapshot of one object, such as a job. Python, the CLI's `--json` and the HTTP API return the same
    content.

    Ids are UUIDs, and times are UTC datetimes. Some counts stop at a maximum, and that value then means "this many or
    more". Later versions may add fields, but never remove one or change its meaning. A field with a different name in
    JSON declares it with `field(name=…)`.
    """

    @classmethod
    def _from(cls, /, *rows: object, **values: Any) -> Self:
        """Build the record by copying attributes from database rows. Keyword arguments set fields explicitly.

        Every other field is copied from the first row that has an attribute of the same name, or else keeps its
        default. Stored times and ids are converted to datetimes and UUIDs.
        """
        for row in rows:
            for name, convert in _fields(cls):
                if name not in values and hasattr(row, name):
                    value = getattr(row, name)
                    values[name] = value if convert is None or value is None else convert(value)
        return cls(**values)


@cache
def _fields(kind: type[Record]) -> list[tuple[str, Callable[[Any], Any] | None]]:
    return [(field.name, _converter(field.type)) for field in msgspec.structs.fields(kind)]


def _converter(kind: object) -> Callable[[Any], Any] | None:
    if kind in (datetime, datetime | None):
        return from_at
    return (lambda value: UUID(bytes=value)) if kind in (UUID, UUID | None) else None


def decode_object(text: str | None) -> dict[str, Any]:
    """Decode a stored JSON object.

    If the text is not a JSON object, for example because another program wrote it, return `{"unreadable": text}`
    instead of raising.
    """
    if not text:
        return {}
    decoded = decode_value(text)
    return cast("dict[str, Any]", decoded) if isinstance(decoded, dict) else {"unreadable": text}


def decode_value(text: str | None) -> Any:
    """Decode stored JSON. Text that is not valid JSON is returned unchanged."""
    if text is None:
        return None
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def decode_string_list(text: str | None) -> list[str]:
    """Decode a stored JSON list of strings. Anything else results in an empty list."""
    decoded = decode_value(text)
    return [str(item) for item in cast("list[object]", decoded)] if isinstance(decoded, list) else []
