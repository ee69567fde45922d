"""The operation that sums the costs and usage that jobs have reported."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec

from relet.errors import UsageError
from relet.formats.duration import to_us
from relet.formats.textsafe import shown
from relet.operations.operation import Input, Invocation, Name, query
from relet.records.costs import GROUP_FIELDS, TIME_GROUPS, Cost
from relet.records.formatting import parse_past_time
from relet.records.record import Record
from relet.rules.costs.costs import start_of
from relet.runtime.clock import DAY, HOUR
from relet.store.port.metrics import CostFilter

HOURLY_PERIOD_US = 2 * DAY
"""Costs are stored as totals per hour and per day.

The hourly totals are used if the requested period starts at most this long ago. Otherwise the daily totals are used.
"""
MAX_SUMS = 10_000


class SumCosts(Input):
    """The grouping and the filters for cost sums. All given filters apply."""

    by: Annotated[list[Name], msgspec.Meta(max_length=6)] = msgspec.field(default_factory=list[str])
    """The fields to group by: any of task, queue, model, customer and kind, and either day or hour."""
    since: str | float = "30d"
    """The start of the period: a time, or a duration before now."""
    until: str | float | None = None
    """The end of the period: a time, or a duration before now. Null means now."""
    task: str = ""
    queue: str = ""
    model: str = ""
    customer: str = ""
    tenant: str = ""
    """The older name of `customer`."""


class CostList(Record, frozen=True):
    """Up to 10,000 cost sums, ordered by time and then by the grouping fields."""

    costs: list[Cost]


@query("costs.sum", "/costs")
def add_up(call: Invocation, params: SumCosts) -> CostList:
    """Sum the costs and usage that jobs have reported."""
    by = _validate_grouping(params.by)
    now = call.store.now()
    since = _parse_time(params.since, now, "since")
    until = now + 1 if params.until is None else _parse_time(params.until, now, "until")
    step_us = HOUR if "hour" in by or (now - since <= HOURLY_PERIOD_US and "day" not in by) else DAY
    group_by = [
        *(name for name in GROUP_FIELDS if name in by and name != "customer"),
        *(["tenant"] if "customer" in by else []),
        *(["at"] if any(name in TIME_GROUPS for name in by) else []),
    ]
    names = {name: getattr(params, name) for name in ("task", "queue", "model")}
    names["tenant"] = params.customer or params.tenant
    cost_filter = CostFilter(step_us, start_of(max(0, since), step_us), until, group_by, limit=MAX_SUMS, **names)
    return CostList([Cost.of(row, by) for row in call.store.insights.spent(cost_filter)])


def _validate_grouping(by: Sequence[str]) -> Sequence[str]:
    """Return the grouping fields unchanged, or raise UsageError if they are invalid."""
    for name in by:
        if name not in (*GROUP_FIELDS, *TIME_GROUPS):
            raise UsageError(
                f"by={shown(name)}: unknown grouping; costs can be grouped by {', '.join((*GROUP_FIELDS, *TIME_GROUPS))}."
            )
    if all(name in by for name in TIME_GROUPS):
        raise UsageError("Costs can be grouped by day or by hour, but not by both.")
    return by


def _parse_time(value: str | float, now: int, name: str) -> int:
    """Parse a time, or a duration before `now`, into microseconds since the epoch. Raises UsageError."""
    at = parse_past_time(value, now, name=name) if isinstance(value, str) else None
    return now - to_us(value, name=name) if at is None else at
