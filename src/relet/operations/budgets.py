"""Operations on cost budgets: list, set, lift (suspend for the current period) and remove."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from relet.operations.not_found import Missing
from relet.operations.operation import Input, Invocation, Name, PageSize, act, query
from relet.records.costs import BudgetInfo
from relet.records.record import Record, RedactedText
from relet.rules.costs.budget import BudgetRule, BudgetUsage, budget_name, rule_of
from relet.rules.costs.costs import TOKENS, is_money
from relet.runtime.clock import DAY
from relet.store.limits.queue_limits import CODE
from relet.store.port.metrics import BudgetRow, CostFilter
from relet.store.port.store import Store

KNOWN_FOR_US = 35 * DAY
"""For how long a recorded cost shows that its queue and its unit exist."""


class BudgetList(Record, frozen=True):
    """All budgets, ordered by name. For a per-tenant budget, `GET /budgets/{name}` shows each tenant's spending."""

    budgets: list[BudgetInfo]


@query("budgets.list", "/budgets")
def ls(call: Invocation, _params: Input) -> BudgetList:
    """List budgets and how much of each has been spent."""
    return BudgetList([_info(call.store, row) for row in call.store.insights.budgets()])


class OneBudget(Input):
    """The name of one budget."""

    name: Name


class BudgetKeys(OneBudget):
    """The input for showing a budget: its name, and paging for the list of its tenants."""

    after: str | None = None
    limit: PageSize = 50
    key: str = ""
    """The tenant whose spending to show in the response's `budget` field. It applies only to per-tenant budgets."""


class ShownBudget(Record, frozen=True):
    """One budget, and the tenants that have spent from it in the current period."""

    budget: BudgetInfo
    keys: list[BudgetInfo]
    next: RedactedText | None


@query("budgets.show", "/budgets/{name}")
def show(call: Invocation, params: BudgetKeys) -> ShownBudget:
    """Show one budget with its tenants."""
    row = _require_row(call.store, params.name)
    now = call.store.now()
    uses = call.store.insights.budget_uses(params.name, params.after, params.limit)
    return ShownBudget(
        budget=_info(call.store, row, params.key),
        keys=[
            BudgetInfo.of(row, tenant.key, tenant.use) for tenant in uses if tenant.key and tenant.use.until_at > now
        ],
        next=uses[-1].key if len(uses) == params.limit else None,
    )


class SetBudget(OneBudget):
    """The definition of a budget. Omitted fields keep their values."""

    amount: str | None = None
    """The amount per hour, day, week or month, for example "20 USD/day". Periods are in UTC."""
    queue: str | None = None
    task: str | None = None
    model: str | None = None
    customer: str | None = None
    tenant: str | None = None
    """The older name of `customer`, also as the value of `per`."""
    per: Literal["", "customer", "tenant"] | None = None
    closes: list[Name] | None = None
    limit: str | None = None
    warn: str | float | None = None
    on_exceeded: Literal["pause", "reject"] | None = None


@act("budgets.set", "/budgets/{name}", method="PUT")
def change(call: Invocation, params: SetBudget) -> BudgetInfo:
    """Create or change a budget for all workers.

    It counts what its period has already spent, so it may stop jobs at once, or let them run again.
    """
    rule = _updated_rule(call.store, params)
    return call.change(
        lambda: _read_budget(call.store, params.name),
        lambda: call.store.set_budget(params.name, rule, call.by),
        new=call.store.insights.budget(params.name) is None,
    )


class LiftBudget(OneBudget):
    """The budget to suspend until the end of its current period, such as the current day."""

    key: str = ""
    """The customer who may exceed the budget, if it applies per customer."""


@act("budgets.lift", "/budgets/{name}/lift")
def lift(call: Invocation, params: LiftBudget) -> BudgetInfo:
    """Stop enforcing a budget for the rest of its current period, so that the jobs it has stopped can run again."""
    return call.change_existing(
        lambda: _read_budget(call.store, params.name, params.key),
        lambda: call.store.lift_budget(params.name, params.key, call.by),
    )


@act("budgets.forget", "/budgets/{name}", method="DELETE")
def forget(call: Invocation, params: OneBudget) -> BudgetInfo:
    """Go back to the budget that the code declares, or remove the budget if the code declares none."""

    def reset() -> bool:
        is_the_codes = (
            _require_row(call.store, params.name).origin == CODE and params.name in call.app._declared_budgets
        )
        return not is_the_codes and call.store.forget_budget(params.name)

    return call.remove(lambda: _read_budget(call.store, params.name), reset)


def _require_row(store: Store, name: str) -> BudgetRow:
    found = store.insights.budget(name)
    if found is None:
        raise Missing("budget", name, known=(row.name for row in store.insights.budgets()))
    return found


def _read_budget(store: Store, name: str, key: str = "") -> BudgetInfo:
    return _info(store, _require_row(store, name), key)


def _info(store: Store, row: BudgetRow, key: str = "") -> BudgetInfo:
    """Build the `BudgetInfo` for a budget, including what the tenant `key` has spent in the current period."""
    began_at, until_at = row.rule.span(store.now())
    use = store.insights.budget_use(row.name, key)
    use = use if use is not None and use.began_at == began_at else BudgetUsage(began_at, until_at)
    return BudgetInfo.of(row, key, use, _find_unknown_name(store, row.rule))


def _find_unknown_name(store: Store, rule: BudgetRule) -> str:
    """Describe a queue or a unit of this budget that the store does not know, and that may be mistyped. Otherwise "".

    It is not refused, because a budget is best set before its first job runs.
    """
    now = store.now()
    costs = store.insights.spent(CostFilter(step_us=DAY, since=now - KNOWN_FOR_US, until=now + DAY, by=("queue",)))
    if unseen := {rule.queue, *rule.closes} - {"", *(row.queue for row in costs)}:
        unseen -= {queue.name for queue in store.insights.queues(cap=1)}
    if unseen:
        return f"no job or cost is known in queue {', '.join(sorted(unseen))}; check the name"
    units = {row.unit for row in costs}
    is_usual = rule.unit == TOKENS or (rule.unit == "USD" and not any(map(is_money, units)))
    return "" if rule.unit in units or is_usual else f"no job has reported a cost in {rule.unit}; check the unit"


def _updated_rule(store: Store, params: SetBudget) -> BudgetRule:
    """Return the budget's stored rule updated with `params`, or a new rule if none is stored. Raises UsageError."""
    new: dict[str, Any] = {name: value for name, value in msgspec.structs.asdict(params).items() if value is not None}
    name = new.pop("name")
    amount = new.pop("amount", None)
    stored = store.insights.budget(name)
    if stored is None:
        return rule_of(budget_name(name), amount, **new)
    before = stored.rule
    fields = msgspec.structs.asdict(before)
    old_amount = fields.pop("amount")
    unit = fields.pop("unit")
    window = fields.pop("window")
    # `closes` lists the queues to stop when the budget is used up, and defaults to the budget's own queue.
    # This update may change the budget's queue, so drop the old default.
    if before.closes == (before.queue,):
        del fields["closes"]
    return rule_of(name, amount or f"{old_amount} {unit}/{window}", **{**fields, **new})
