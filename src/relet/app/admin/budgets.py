"""`app.budgets`: inspect and change spending limits. This is the Python interface to `relet.operations.budgets`.

app.budget("claude", "20 USD/day", queue="ai")                # declared in code
app.budgets["claude"].status().spent                          # Decimal("3.25")
"""

from __future__ import annotations

from typing import Any

from relet.app.admin.base import Handle, Handles
from relet.app.tasks.options import check_option_names
from relet.errors import NotFound
from relet.operations import budgets
from relet.operations.python import run_and_count, run_operation
from relet.records.costs import BudgetInfo, BudgetUse
from relet.rules.costs.budget import BudgetOptions
from relet.store.port.page import page_size


class Budget(Handle):
    """A handle to one budget: `app.budgets["claude"]`."""

    _noun = "Budget"

    def set(self, amount: str | None = None, *, by: str = "", **given: Any) -> None:
        """Create or change this spending limit for all workers, as in `budget.set("30 USD/day")`.

        The change overrides the budget's declaration in code. The options are those of `app.budget`, and one that you
        omit keeps its current value. If you raise the amount of a budget that is used up, its jobs can start again.

        Raises UsageError for an invalid amount or option.
        """
        check_option_names("set()", BudgetOptions, given)
        if (closes := given.get("closes")) is not None:
            given["closes"] = [closes] if isinstance(closes, str) else list(closes)
        run_operation(self._app, budgets.change, by, name=self.name, amount=amount, **given)

    def forget(self, *, by: str = "") -> bool:
        """Go back to the budget that your code declares, or delete the budget if the code declares none.

        Returns False if there was no such budget, or if it was already the code's.
        """
        try:
            return bool(run_and_count(self._app, budgets.forget, by, name=self.name))
        except NotFound:
            return False

    def lift(self, key: str = "", *, by: str = "") -> bool:
        """Let jobs run again although this budget is used up. They may overspend until the budget's period ends.

        If the budget has `per="customer"`, pass a customer's id as `key` to let that customer overspend. Without `key`, no
        tenant's budget is lifted.

        Returns False if the budget was not blocking any queue or `Limit`. Raises NotFound if the budget does not exist.
        """
        return bool(run_and_count(self._app, budgets.lift, by, name=self.name, key=key))

    def info(self) -> BudgetInfo:
        """Return the budget's definition. Raises NotFound if the budget does not exist."""
        return run_operation(self._app, budgets.show, name=self.name, limit=1).budget

    def status(self, key: str = "") -> BudgetUse:
        """Return the budget's spending in the current period. Raises NotFound if the budget does not exist.

        If the budget has `per="customer"`, pass a customer's id as `key` to get that customer's spending.
        """
        return run_operation(self._app, budgets.show, name=self.name, key=key, limit=1).budget.use

    def keys(self, *, after: str | None = None, limit: int = 50) -> list[BudgetUse]:
        """List the costs that jobs have reported in the budget's current period, by tenant (such as a customer).

        You get one record for each tenant, with the tenant's name in the field `key`. If anything was spent, the first
        page begins with the total of all tenants, whose `key` is empty. For the next page, pass the last record's `key`
        as `after`. Raises NotFound if the budget does not exist.
        """
        details = run_operation(self._app, budgets.show, name=self.name, after=after, limit=page_size(limit))
        overall = [details.budget] if after is None and details.budget.spent else []
        return [entry.use for entry in (*overall, *details.keys)][:limit]


class Budgets(Handles[Budget]):
    """Use `app.budgets` to inspect and change the spending limits that `app.budget` declares.

    Iterate over the budgets, or get one by name: `app.budgets["claude"]`.
    """

    _handle = Budget

    def list(self) -> list[BudgetInfo]:
        """List all budgets in the store, by name."""
        return run_operation(self._app, budgets.ls).budgets
