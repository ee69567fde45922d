"""The page that shows budgets, and the usage and cost of jobs by unit, task, model and day."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import NamedTuple

from relet.records.costs import BudgetInfo, Cost
from relet.records.formatting import to_epoch_us
from relet.records.record import Record, RedactedText
from relet.rules.costs.costs import is_money, money_text
from relet.runtime.clock import DAY
from relet.web.filters import total_text
from relet.web.pages.charts import Chart, Series, chart, round_ticks
from relet.web.pages.page import RANGES, Page, PageData, PageRequest, Range

PERIODS = {
    "24h": RANGES["24h"],
    **{f"{count}d": Range(f"{count}d", DAY, count, "day (UTC)", "%b %d") for count in (7, 30)},
}
MAX_ROWS = 20
"""The maximum number of rows in each table."""


TONES = ("running", "ready", "cancelled", "retrying", "waiting")
"""The colours of the language models in the cost chart. Each colour is named after the job state that uses it.

If there are more models than colours, the rest share the last colour.
"""


class CostRow(Record, frozen=True):
    """A table row with the usage of one model, task or tenant in each unit."""

    name: RedactedText
    amounts: list[str]


class Total(NamedTuple):
    """The total usage in one unit."""

    unit: str
    amount: str


class BudgetSpent(NamedTuple):
    budget: BudgetInfo
    spent: str
    percent: int


def load_page(request: PageRequest) -> PageData:
    """Return the selected time range and the available choices."""
    return {"since": _since(request), "choices": PERIODS}


def _since(request: PageRequest) -> str:
    since = request.query.get("since", "30d")
    return since if since in PERIODS else "30d"


def sums_over_time(request: PageRequest) -> list[Cost]:
    """Return the usage summed by day, or by hour if the selected range is 24 hours."""
    return sums(request, _step(request))


def _amounts(request: PageRequest) -> dict[str, Decimal]:
    costs = request.cached(sums_over_time)
    return {unit: sum((cost.amount for cost in costs if cost.unit == unit), Decimal()) for unit in _units(costs)}


def _load_totals(request: PageRequest) -> PageData:
    return {"totals": [Total(unit, total_text(total, unit)) for unit, total in _amounts(request).items()]}


def _load_tables(request: PageRequest) -> PageData:
    units = _units(request.cached(sums_over_time))
    return {
        "units": units,
        "tables": [(by, _table_rows(sums(request, by), by, units)) for by in ("model", "task", "tenant")],
    }


def _load_charts(request: PageRequest) -> PageData:
    costs = sums(request, _step(request), "model")
    period = PERIODS[_since(request)]
    return {
        "charts": [
            _chart([cost for cost in costs if cost.unit == unit], period, request.call.store.now())
            for unit in _units(costs)[:1]
        ]
    }


def _chart(costs: Sequence[Cost], period: Range, now: int) -> Chart:
    """Build the chart of the costs in one unit, such as a currency, stacked by language model.

    The store's daily sums use UTC days.
    """
    starts = period.starts(now)
    unit = costs[0].unit
    models = defaultdict[str, list[float]](lambda: [0.0] * len(starts))
    for item in costs:
        values = models[item.model or "no model"]
        if item.at and to_epoch_us(item.at) in starts:
            values[starts.index(to_epoch_us(item.at))] += float(item.amount)
    ranked = sorted(models.items(), key=lambda item: -sum(item[1]))
    if len(ranked) > len(TONES):
        rest = zip(*(values for _, values in ranked[len(TONES) - 1 :]), strict=True)
        ranked[len(TONES) - 1 :] = [("others", [sum(step) for step in rest])]
    series = [Series(name, tone, values) for (name, values), tone in zip(ranked, TONES, strict=False)]
    cost_chart = chart(
        f"Cost per {period.per}", starts, series, round_ticks, lambda value: money_text(Decimal(f"{value:.6f}"), unit)
    )
    return cost_chart._replace(time_format=period.time_format, zone="UTC" if period.step_us == DAY else "")


def _step(request: PageRequest) -> str:
    return "hour" if _since(request) == "24h" else "day"


def _load_budgets(request: PageRequest) -> PageData:
    budgets: list[BudgetInfo] = request.read("budgets.list").budgets if request.may("budgets.list") else []
    return {"budgets": [_spent(budget) for budget in budgets]}


def sums(request: PageRequest, *by: str) -> list[Cost]:
    """Return the usage in the selected time range, grouped by the fields in `by`."""
    return request.read("costs.sum", by=list(by), since=_since(request)).costs


def _units(costs: Sequence[Cost]) -> list[str]:
    return sorted({cost.unit for cost in costs}, key=lambda unit: (not is_money(unit), unit))


def _table_rows(costs: Sequence[Cost], by: str, units: Sequence[str]) -> list[CostRow]:
    """Return one table row for each model, task or tenant (as selected by `by`), the most expensive first."""
    by_name = defaultdict[str, dict[str, Decimal]](dict)
    for item in costs:
        by_name[getattr(item, by) or ""][item.unit] = item.amount
    by_name.pop("", None)
    ranked = sorted(by_name.items(), key=lambda item: [-item[1].get(unit, 0) for unit in units])[:MAX_ROWS]
    return [
        CostRow(
            name,
            [total_text(amounts[unit], unit).removesuffix(f" {unit}") if unit in amounts else "" for unit in units],
        )
        for name, amounts in ranked
    ]


def _spent(budget: BudgetInfo) -> BudgetSpent:
    spent = budget.spent
    amount = budget.amount
    return BudgetSpent(budget, total_text(spent, budget.unit), round(100 * spent / amount) if amount else 100)


PAGES = (
    Page(
        "costs",
        "/costs",
        "Costs",
        "costs.sum",
        load_page,
        panels={"totals": _load_totals, "charts": _load_charts, "budgets": _load_budgets, "tables": _load_tables},
        key="c",
        group="Set up",
    ),
)
