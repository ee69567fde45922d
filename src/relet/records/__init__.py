"""Records: the read-only objects that Python, `--json` and the HTTP API return for jobs, queues, workers and so on.

Records can also be imported from this package, which loads only the module that is needed:
`from relet.records import JobInfo`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.records.access import AuditEntry as AuditEntry
    from relet.records.access import EncryptionKey as EncryptionKey
    from relet.records.access import KeyReport as KeyReport
    from relet.records.access import TokenInfo as TokenInfo
    from relet.records.admin import BulkAction as BulkAction
    from relet.records.admin import BulkJob as BulkJob
    from relet.records.admin import BulkPreview as BulkPreview
    from relet.records.admin import CustomerInfo as CustomerInfo
    from relet.records.admin import Erasure as Erasure
    from relet.records.admin import HoldChange as HoldChange
    from relet.records.admin import HoldInfo as HoldInfo
    from relet.records.admin import SavedView as SavedView
    from relet.records.admin import TaskStats as TaskStats
    from relet.records.alerts import AlertChannel as AlertChannel
    from relet.records.alerts import Silence as Silence
    from relet.records.breakers import BreakerStatus as BreakerStatus
    from relet.records.costs import BudgetInfo as BudgetInfo
    from relet.records.costs import BudgetUse as BudgetUse
    from relet.records.costs import Cost as Cost
    from relet.records.dead import CauseInfo as CauseInfo
    from relet.records.dead import DeadJob as DeadJob
    from relet.records.dead import DeadStats as DeadStats
    from relet.records.dead import MutedCause as MutedCause
    from relet.records.flows import FlowInfo as FlowInfo
    from relet.records.flows import FlowSteps as FlowSteps
    from relet.records.flows import JobTree as JobTree
    from relet.records.flows import StateCounts as StateCounts
    from relet.records.flows import StepInfo as StepInfo
    from relet.records.jobs import AttemptInfo as AttemptInfo
    from relet.records.jobs import BatchInfo as BatchInfo
    from relet.records.jobs import BondInfo as BondInfo
    from relet.records.jobs import Change as Change
    from relet.records.jobs import EnqueuedJob as EnqueuedJob
    from relet.records.jobs import JobInfo as JobInfo
    from relet.records.jobs import LineInfo as LineInfo
    from relet.records.jobs import LogEntry as LogEntry
    from relet.records.jobs import StreamPart as StreamPart
    from relet.records.jobs import UsageEntry as UsageEntry
    from relet.records.jobs import ValueInfo as ValueInfo
    from relet.records.jobs import WhyJob as WhyJob
    from relet.records.limits import KeyInfo as KeyInfo
    from relet.records.limits import LimitInfo as LimitInfo
    from relet.records.queues import HeldJobs as HeldJobs
    from relet.records.queues import QueueInfo as QueueInfo
    from relet.records.queues import ShareInfo as ShareInfo
    from relet.records.schedules import Backfill as Backfill
    from relet.records.schedules import FiringInfo as FiringInfo
    from relet.records.schedules import RoutineStatus as RoutineStatus
    from relet.records.schedules import ScheduleStatus as ScheduleStatus
    from relet.records.webhooks import Delivery as Delivery
    from relet.records.webhooks import DeliveryTry as DeliveryTry
    from relet.records.webhooks import WebhookInfo as WebhookInfo

_NAMES_BY_MODULE = {
    "access": ("AuditEntry", "EncryptionKey", "KeyReport", "TokenInfo"),
    "breakers": ("BreakerStatus",),
    "costs": ("BudgetInfo", "BudgetUse", "Cost"),
    "flows": ("FlowInfo", "FlowSteps", "JobTree", "StateCounts", "StepInfo"),
    "limits": ("KeyInfo", "LimitInfo"),
    "alerts": ("AlertChannel", "Silence"),
    "webhooks": ("Delivery", "DeliveryTry", "WebhookInfo"),
    "dead": ("CauseInfo", "DeadJob", "DeadStats", "MutedCause"),
    "jobs": (
        "AttemptInfo",
        "BatchInfo",
        "BondInfo",
        "Change",
        "EnqueuedJob",
        "JobInfo",
        "LineInfo",
        "LogEntry",
        "StreamPart",
        "UsageEntry",
        "ValueInfo",
        "WhyJob",
    ),
    "admin": (
        "BulkAction",
        "BulkJob",
        "BulkPreview",
        "CustomerInfo",
        "Erasure",
        "HoldChange",
        "HoldInfo",
        "SavedView",
        "TaskStats",
    ),
    "queues": ("HeldJobs", "QueueInfo", "ShareInfo"),
    "schedules": ("Backfill", "FiringInfo", "RoutineStatus", "ScheduleStatus"),
}

if not TYPE_CHECKING:
    __all__ = [name for names in _NAMES_BY_MODULE.values() for name in names]


def __getattr__(name: str) -> Any:
    module = next((module for module, names in _NAMES_BY_MODULE.items() if name in names), None)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{module}"), name)
