"""The filter for querying job costs, and the rows that queries for costs and budgets return."""

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from relet.rules.costs.budget import BudgetRule, BudgetUsage


class CostFilter(msgspec.Struct, frozen=True):
    """A query for cost totals. All given conditions must hold, and an empty name matches everything."""

    step_us: int
    """The size of the time buckets to read, either an hour or a day."""
    since: int
    until: int
    """The end of the period to query. Costs are stored in hourly or daily buckets.

    A bucket is included only if it starts before this time.
    """
    by: Collection[str] = ()
    """The columns by which the cost totals are grouped, as in SQL's GROUP BY.

    The choices are `at` (time), `queue`, `task`, `model`, `tenant` and `kind`.
    """
    queue: str = ""
    task: str = ""
    model: str = ""
    tenant: str = ""
    limit: int = 10_000


class CostRow(msgspec.Struct, frozen=True):
    """The total cost of one group in a cost report, for example of one queue.

    Only the fields that the report groups by are filled in. Other text fields are empty, and an unused time (`at`) is
    0.
    """

    at: int
    queue: str
    task: str
    model: str
    tenant: str
    kind: str
    unit: str
    total: int
    """The total cost as a fixed-point integer, in which 10^12 represents one unit."""


class BudgetRow(msgspec.Struct, frozen=True):
    """A budget's rule, and the record of its last change."""

    name: str
    rule: BudgetRule
    origin: str
    """Where the budget comes from: "code" if the app declared it, or "person" if an operator set it."""
    changed_by: str
    changed_at: int


class BudgetUsageRow(msgspec.Struct, frozen=True):
    """The amount of a budget that has been used under one key, for example by one tenant."""

    key: str
    use: BudgetUsage


class BudgetAlert(NamedTuple):
    """An alert that one key of a budget (for example one tenant) has spent all or nearly all of its allowance."""

    name: str
    key: str
    rule: BudgetRule
    use: BudgetUsage
