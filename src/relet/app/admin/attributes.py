"""The administration attributes of `App`, such as `app.queues` and `app.jobs`.

The module behind each attribute is imported at first use, because most programs only enqueue.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.app.admin.access import ApiTokens, EncryptionKeys
    from relet.app.admin.alerts import Alerts
    from relet.app.admin.breakers import Breakers
    from relet.app.admin.budgets import Budgets
    from relet.app.admin.bulk import BulkActions, Customers, Views
    from relet.app.admin.costs import Costs
    from relet.app.admin.dead import Dead, DeadHooks
    from relet.app.admin.figures import Figures
    from relet.app.admin.flows import Flows
    from relet.app.admin.jobs import Jobs
    from relet.app.admin.limits import SharedLimits
    from relet.app.admin.order_lines import OrderLines
    from relet.app.admin.queues import Queues
    from relet.app.admin.routines import Routines, Schedules
    from relet.app.admin.webhooks import Webhooks
    from relet.app.admin.workers import Leases, Workers
    from relet.app.batch import Batches


class _LazyAttribute:
    """A descriptor that imports a class of this package at first use, and creates one instance of it per app."""

    def __init__(self, module: str, class_name: str) -> None:
        self._module = module
        self._class_name = class_name

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, app: object, owner: type | None = None) -> Any:
        if app is None:
            return self
        instance = getattr(import_module(f"relet.app.{self._module}"), self._class_name)(app)
        return vars(app).setdefault(self._name, instance)


def _lazy_attribute(module: str, class_name: str) -> Any:
    return _LazyAttribute(module, class_name)


class AdminMixin:
    """The part of `App` that provides the administration attributes, such as `app.queues` and `app.jobs`."""

    batches: Batches = _lazy_attribute("batch", "Batches")
    breakers: Breakers = _lazy_attribute("admin.breakers", "Breakers")
    budgets: Budgets = _lazy_attribute("admin.budgets", "Budgets")
    bulk: BulkActions = _lazy_attribute("admin.bulk", "BulkActions")
    costs: Costs = _lazy_attribute("admin.costs", "Costs")
    customers: Customers = _lazy_attribute("admin.bulk", "Customers")
    dead: Dead = _lazy_attribute("admin.dead", "Dead")
    figures: Figures = _lazy_attribute("admin.figures", "Figures")
    flows: Flows = _lazy_attribute("admin.flows", "Flows")
    _dead_hooks: DeadHooks = _lazy_attribute("admin.dead", "DeadHooks")
    jobs: Jobs = _lazy_attribute("admin.jobs", "Jobs")
    keys: EncryptionKeys = _lazy_attribute("admin.access", "EncryptionKeys")
    leases: Leases = _lazy_attribute("admin.workers", "Leases")
    limits: SharedLimits = _lazy_attribute("admin.limits", "SharedLimits")
    lines: OrderLines = _lazy_attribute("admin.order_lines", "OrderLines")
    queues: Queues = _lazy_attribute("admin.queues", "Queues")
    routines: Routines = _lazy_attribute("admin.routines", "Routines")
    schedules: Schedules = _lazy_attribute("admin.routines", "Schedules")
    tokens: ApiTokens = _lazy_attribute("admin.access", "ApiTokens")
    views: Views = _lazy_attribute("admin.bulk", "Views")
    alerts: Alerts = _lazy_attribute("admin.alerts", "Alerts")
    webhooks: Webhooks = _lazy_attribute("admin.webhooks", "Webhooks")
    workers: Workers = _lazy_attribute("admin.workers", "Workers")
