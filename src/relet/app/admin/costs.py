"""`app.costs`: sum the usage and costs that jobs have reported.

This is the Python interface to `relet.operations.costs`.

    app.costs.sum(by=["task", "day"], since="30d")
    app.costs.total(since="24h")["USD"]
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from decimal import Decimal
from typing import Any

from relet.app.admin.base import AdminNamespace, task_name_of
from relet.app.tasks.task import Task
from relet.formats.duration import Duration
from relet.job.job import CustomerId
from relet.operations import costs
from relet.operations.python import run_operation
from relet.records.costs import Cost
from relet.rules.costs.costs import sum_by_unit


class Costs(AdminNamespace):
    """Use `app.costs` to add up the usage and costs that jobs have reported."""

    def sum(
        self,
        by: str | Iterable[str] = (),
        *,
        since: datetime | Duration = "30d",
        until: datetime | None = None,
        task: str | Task[..., Any] = "",
        queue: str = "",
        model: str = "",
        customer: CustomerId = "",
        tenant: CustomerId = "",
    ) -> list[Cost]:
        """Add up the costs that jobs have reported, including those of failed runs and deleted jobs.

        - `by`: the fields to group by: any of "task", "queue", "model", "customer" and "kind", and "day" or "hour".
        - `since`: the start of the period, as a datetime or a duration before now. The default is 30 days ago.
        - `until`: the end of the period. The default is now.
        - `task`, `queue`, `model`, `customer`: count only the costs that match these values. `tenant` is the older
          name of `customer`.

        Relet stores only totals per hour (kept for 35 days) and per day (kept for 400 days). It widens your period to
        whole hours if you group by "hour", or if `since` is at most two days ago. For example, 10:20 to 11:40 becomes
        10:00 to 12:00. In all other cases, it widens the period to whole days in UTC.

        Returns at most 10,000 rows, sorted by time and name. Raises UsageError for an invalid argument.
        """
        filters = {"task": task_name_of(task), "queue": queue, "model": model, "customer": customer, "tenant": tenant}
        group_by = [by] if isinstance(by, str) else list(by)
        return run_operation(self._app, costs.add_up, by=group_by, since=since, until=until, **filters).costs

    def total(self, **wanted: Any) -> dict[str, Decimal]:
        """Add up the reported costs by unit, with the same filters as `app.costs.sum`.

        The result is a dictionary such as `{"USD": Decimal("0.1875"), "tokens": Decimal(37500)}`.
        """
        return sum_by_unit((cost.unit, cost.amount) for cost in self.sum(**wanted))
