"""Records for costs and budgets."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime
from decimal import Decimal
from typing import Any

import msgspec

from relet.formats.moment import from_at
from relet.records.record import Amount, Record, RedactedText
from relet.rules.costs.budget import BudgetUsage, missing_price_text
from relet.rules.costs.costs import decimal_of
from relet.store.port.metrics import BudgetRow, CostRow

GROUP_FIELDS = ("task", "queue", "model", "customer", "tenant", "kind")
TIME_GROUPS = ("day", "hour")


class Cost(Record, frozen=True):
    """One row of the report that `relet costs` prints: a total of costs or usage in one unit, such as USD.

    You choose how the report is grouped. If you group it by task, for example, each row has its `task` set. The fields
    that you did not group by, such as `model`, are null.
    """

    unit: str
    """The unit of the amount, such as "USD" or "tokens".

    "unpriced tokens" are those of an AI model with no known price. Usage that was reported without a unit has its name
    as the unit, such as "pages".
    """
    amount: Amount
    """The sum, as a decimal number so that money is exact."""
    at: datetime | None = None
    """The start of the day or hour that was summed, in UTC."""
    task: str | None = None
    queue: str | None = None
    model: str | None = None
    """The name of the AI model that the usage was reported for, or empty if the job named no model."""
    customer: RedactedText | None = None
    tenant: RedactedText | None = None
    """The older name of `customer`, which is set if you have grouped by that name."""
    kind: str | None = None
    """The kind of usage that was reported, such as "cost", "input_tokens" or "pages"."""

    @classmethod
    def of(cls, row: CostRow, by: Collection[str]) -> Cost:
        """Build the record from a store row. The grouping fields that `by` does not name are None."""
        names: dict[str, Any] = {
            name: getattr(row, "tenant" if name == "customer" else name) for name in GROUP_FIELDS if name in by
        }
        at = from_at(row.at) if any(name in TIME_GROUPS for name in by) else None
        return cls(row.unit, decimal_of(row.total), at, **names)


class BudgetUse(Record, frozen=True):
    """How much of a budget has been spent in its current period, such as today.

    The amount covers either all jobs, or only those of one tenant, such as a customer.
    """

    key: RedactedText
    """The tenant, or empty for all tenants together."""
    spent: Amount
    began_at: datetime
    """The start of the current period."""
    until: datetime
    """The end of the current period."""
    warned: bool
    exceeded: bool
    """Whether the budget is used up."""
    lifted: bool
    """Whether an operator has allowed overspending for the rest of this period, so that the budget stops no jobs."""

    @classmethod
    def of(cls, key: str, use: BudgetUsage) -> BudgetUse:
        """Build the record from a budget's stored usage."""
        return cls(
            key=key,
            spent=decimal_of(use.total),
            began_at=from_at(use.began_at),
            until=from_at(use.until_at),
            warned=use.warned_at is not None,
            exceeded=use.exceeded_at is not None,
            lifted=use.lifted_at is not None,
        )

    @property
    def state(self) -> str:
        """The budget's state.

        It is "open" (within budget), "warned" (nearly used up), "exceeded", or "lifted" (not enforced for this period).
        """
        if self.exceeded:
            return "lifted" if self.lifted else "exceeded"
        return "warned" if self.warned else "open"


class BudgetInfo(Record, frozen=True):
    """A spending limit, and how much of it has been spent in the current period, as `relet budgets` shows it.

    The spending covers either all jobs, or only those of the tenant (such as a customer) in the field `key`.
    """

    name: str
    rule: str
    """The budget as readable text, such as "$20.00/day"."""
    amount: Amount
    unit: str
    window: str
    """The budget's period: hour, day, week or month, in UTC."""
    queue: str
    task: str
    model: str
    tenant: RedactedText
    """The tenant whose costs count against the budget, or empty for all tenants."""
    per: str
    """"tenant" if each tenant may spend the full amount."""
    closes: tuple[str, ...]
    """The queues that are paused, or refuse new jobs, when the budget is used up."""
    limit: str
    """The name of the `Limit` whose jobs stop when the budget is used up."""
    warn: Amount
    """The fraction of the amount at which the event `budget.warned` is emitted."""
    on_exceeded: str
    """The action taken when the budget is used up: "pause" (jobs wait) or "reject" (new jobs are refused)."""
    origin: str
    """The source of the budget's last change: "code" (the app's declaration) or "person" (an operator)."""
    changed_by: RedactedText
    changed_at: datetime
    key: RedactedText = ""
    """The tenant whose spending is shown, or empty for all tenants together."""
    spent: Amount = Decimal()
    began_at: datetime | None = None
    """The start of the current period."""
    until: datetime | None = None
    """The end of the current period."""
    state: str = "open"
    """The budget's state.

    It is "open" (within budget), "warned" (nearly used up), "exceeded", or "lifted" (not enforced for this period).
    """
    warned: bool = False
    exceeded: bool = False
    lifted: bool = False
    warning: str = ""
    """Why the budget cannot count the spending: a model without a price, or an unknown queue or unit. Otherwise empty."""

    @classmethod
    def of(cls, row: BudgetRow, key: str, use: BudgetUsage, warning: str = "") -> BudgetInfo:
        """Build the record from a budget's row and its spending (`use`). `key` is the tenant, or "" for all tenants."""
        rule_fields = msgspec.structs.asdict(row.rule)
        rule_fields["amount"], rule_fields["warn"] = Decimal(row.rule.amount), Decimal(row.rule.warn)
        spent = BudgetUse.of(key, use)
        if use.unpriced_model is not None:
            warning = missing_price_text(use.unpriced_model)
        return cls._from(
            row, rule=str(row.rule), warning=warning, **rule_fields, state=spent.state, **msgspec.structs.asdict(spent)
        )

    @property
    def use(self) -> BudgetUse:
        """The spending fields of this record, as a `BudgetUse`."""
        return BudgetUse(*(getattr(self, name) for name in BudgetUse.__struct_fields__))
