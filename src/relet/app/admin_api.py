"""The administration attributes of `App`, such as `app.queues` and `app.jobs`.

The module behind each attribute is imported at first use, because most programs only enqueue.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from relet.app.access import ApiTokens, EncryptionKeys
    from relet.app.admin import BulkActions, Customers, Views
    from relet.app.alerts import Alerts
    from relet.app.batch import Batches
    from relet.app.breakers import Breakers
    from relet.app.budgets import Budgets
    from relet.app.costs import Costs
    from relet.app.dead import Dead, DeadHooks
    from relet.app.figures import Figures
    from relet.app.flows import Flows
    from relet.app.jobs import Jobs
    from relet.app.limits import SharedLimits
    from relet.app.lines import OrderLines
    from relet.app.queues import Queues
    from relet.app.routines import Routines, Schedules
    from relet.app.webhooks import Webhooks
    from relet.app.workers import Leases, Workers


class _LazyAttribute:
    """A descriptor that imports a class from a module of this package at first use, and creates one instance of it per
    app.
    """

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
    breakers: Breakers = _lazy_attribute("breakers", "Breakers")
    budgets: Budgets = _lazy_attribute("budgets", "Budgets")
    bulk: BulkActions = _lazy_attribute("admin", "BulkActions")
    costs: Costs = _lazy_attribute("costs", "Costs")
    customers: Customers = _lazy_attribute("admin", "Customers")
    dead: Dead = _lazy_attribute("dead", "Dead")
    figures: Figures = _lazy_attribute("figures", "Figures")
    flows: Flows = _lazy_attribute("flows", "Flows")
    hooks: DeadHooks = _lazy_attribute("dead", "DeadHooks")
    jobs: Jobs = _lazy_attribute("jobs", "Jobs")
    keys: EncryptionKeys = _lazy_attribute("access", "EncryptionKeys")
    leases: Leases = _lazy_attribute("workers", "Leases")
    limits: SharedLimits = _lazy_attribute("limits", "SharedLimits")
    lines: OrderLines = _lazy_attribute("lines", "OrderLines")
    queues: Queues = _lazy_attribute("queues", "Queues")
    routines: Routines = _lazy_attribute("routines", "Routines")
    schedules: Schedules = _lazy_attribute("routines", "Schedules")
    tokens: ApiTokens = _lazy_attribute("access", "ApiTokens")
    views: Views = _lazy_attribute("admin", "Views")
    alerts: Alerts = _lazy_attribute("alerts", "Alerts")
    webhooks: Webhooks = _lazy_attribute("webhooks", "Webhooks")
    workers: Workers = _lazy_attribute("workers", "Workers")
