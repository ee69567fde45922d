"""What is shown of each thing: one class, with its names in Python and in JSON.

Each can be imported from here, too, and is then loaded alone: `from relet.records import JobInfo`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.records.access import AuditEntry, TokenInfo
    from relet.records.breakers import BreakerStatus
    from relet.records.costs import BudgetInfo, BudgetUse, Cost
    from relet.records.dead import CauseInfo, DeadJob, DeadStats, MutedCause
    from relet.records.flows import FlowInfo, FlowSteps, StepInfo
    from relet.records.jobs import (
        AttemptInfo,
        BatchInfo,
        BondInfo,
        Change,
        EnqueuedJob,
        JobInfo,
        LogEntry,
        UsageEntry,
        WhyJob,
    )
    from relet.records.keys import EncryptionKey, KeyReport
    from relet.records.limits import KeyInfo, LimitInfo
    from relet.records.lines import LineInfo
    from relet.records.operating import BulkAction, BulkJob, BulkPreview, CustomerInfo, HoldInfo, SavedView, TaskStats
    from relet.records.queues import QueueInfo, ShareInfo
    from relet.records.schedules import Backfill, FiringInfo, RoutineStatus, ScheduleStatus
    from relet.records.webhooks import Delivery, DeliveryTry, WebhookInfo

_HOMES = {
    "access": ("AuditEntry", "TokenInfo"),
    "breakers": ("BreakerStatus",),
    "costs": ("BudgetInfo", "BudgetUse", "Cost"),
    "flows": ("FlowInfo", "FlowSteps", "StepInfo"),
    "limits": ("KeyInfo", "LimitInfo"),
    "lines": ("LineInfo",),
    "keys": ("EncryptionKey", "KeyReport"),
    "webhooks": ("Delivery", "DeliveryTry", "WebhookInfo"),
    "dead": ("CauseInfo", "DeadJob", "DeadStats", "MutedCause"),
    "jobs": (
        "AttemptInfo",
        "BatchInfo",
        "BondInfo",
        "Change",
        "EnqueuedJob",
        "JobInfo",
        "LogEntry",
        "UsageEntry",
        "WhyJob",
    ),
    "operating": ("BulkAction", "BulkJob", "BulkPreview", "CustomerInfo", "HoldInfo", "SavedView", "TaskStats"),
    "queues": ("QueueInfo", "ShareInfo"),
    "schedules": ("Backfill", "FiringInfo", "RoutineStatus", "ScheduleStatus"),
}

__all__ = [
    "AttemptInfo",
    "AuditEntry",
    "Backfill",
    "BatchInfo",
    "BondInfo",
    "BreakerStatus",
    "BudgetInfo",
    "BudgetUse",
    "BulkAction",
    "BulkJob",
    "BulkPreview",
    "CauseInfo",
    "Change",
    "Cost",
    "CustomerInfo",
    "DeadJob",
    "DeadStats",
    "Delivery",
    "DeliveryTry",
    "EncryptionKey",
    "EnqueuedJob",
    "FiringInfo",
    "FlowInfo",
    "FlowSteps",
    "HoldInfo",
    "JobInfo",
    "KeyInfo",
    "KeyReport",
    "LimitInfo",
    "LineInfo",
    "LogEntry",
    "MutedCause",
    "QueueInfo",
    "RoutineStatus",
    "SavedView",
    "ScheduleStatus",
    "ShareInfo",
    "StepInfo",
    "TaskStats",
    "TokenInfo",
    "UsageEntry",
    "WebhookInfo",
    "WhyJob",
]


def __getattr__(name: str) -> Any:
    home = next((home for home, names in _HOMES.items() if name in names), None)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{home}"), name)
