"""Add the costs that running jobs report to the stored cost totals, and read those totals.

An amount is added to the totals in the transaction that stores or raises its entry. It therefore counts exactly once,
even if the worker sends it again, and regardless of how the run ends.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from relet.job.job import options_of
from relet.rules.costs.costs import ONE, STEPS, Spent, label_of, model_of, start_of, tenant_of, total_of, unit_of
from relet.runtime.clock import DAY, HOUR
from relet.store.db.contention import BatchWork, StoreMethods, one_statement
from relet.store.db.db_connection import Row, Tx
from relet.store.limits.budgets import charge, prune_budget_usage
from relet.store.port.metrics import CostFilter, CostRow
from relet.store.port.values import JobUsage, LimitPause

RETENTION = ((HOUR, 35 * DAY), (DAY, 400 * DAY))
"""Pairs of (bucket length, retention time) for the hourly and daily cost totals."""

ALL_TIME = 0
"""The interval length that marks a stored cost total as covering all time, rather than an hour or a day."""

_MAX_ADDITION = 10**17 * ONE


def write_spend(tx: Tx, entries: Sequence[JobUsage]) -> list[LimitPause]:
    """Add new costs to the totals and charge them to budgets. Return the limit pauses that the caller must apply."""
    if not entries:
        return []
    jobs = {row[0]: row[1:] for row in tx.each("spend_job", [{"job_id": each} for each in {e.job_id for e in entries}])}
    sums: dict[Spent, int] = defaultdict(int)
    for entry in entries:
        total = total_of(entry.amount)
        if total is not None and entry.job_id in jobs:
            sums[_spent(entry, jobs[entry.job_id])] += total
    if not sums:
        return []
    now = next(iter(jobs.values()))[-1]
    rows = [_addition(spent, sums[spent], start_of(now, step), step) for step in STEPS for spent in sorted(sums)]
    all_time = _totals_by_model(sums)
    tx.many("spend_add", [*rows, *(_addition(spent, all_time[spent], 0, ALL_TIME) for spent in sorted(all_time))])
    return charge(tx, sums, now)


def _spent(entry: JobUsage, job: Row) -> Spent:
    queue, task, options, _ = job
    model = model_of(entry.details)
    tenant = tenant_of(options_of(options))
    return Spent(queue, task, model, tenant, label_of(entry.kind), label_of(unit_of(entry.kind, entry.unit)))


def _totals_by_model(sums: Mapping[Spent, int]) -> dict[Spent, int]:
    """Sum the costs by model alone, for the all-time totals. Those are never deleted, so they must have few rows."""
    totals: dict[Spent, int] = defaultdict(int)
    for spent, total in sums.items():
        if spent.model:
            totals[Spent("", "", spent.model, "", spent.kind, spent.unit)] += total
    return totals


def _addition(spent: Spent, total: int, at: int, step_us: int) -> dict[str, object]:
    whole, part = divmod(min(total, _MAX_ADDITION), ONE)
    return {**spent._asdict(), "step_us": step_us, "at": at, "whole": whole, "part": part}


def cost_pruning_work() -> dict[str, BatchWork[int]]:
    """Return the functions that delete old cost totals and old budget usage, keyed by a descriptive name."""
    costs = {
        f"old {'hourly' if step_us == HOUR else 'daily'} costs": one_statement(
            "spend_prune", step_us=step_us, older_us=older_us
        )
        for step_us, older_us in RETENTION
    }
    return {**costs, "old budget windows": prune_budget_usage}


class CostReading(StoreMethods):
    """The store methods that read cost totals."""

    def spent(self, wanted: CostFilter) -> list[CostRow]:
        """Return cost totals, filtered and grouped as the filter specifies."""
        return [_cost_row(row) for row in self._read_rows("insight_spent", **_conditions(wanted))]


def _conditions(wanted: CostFilter) -> dict[str, object]:
    grouped = {f"by_{name}": int(name in wanted.by) for name in ("at", "queue", "task", "model", "tenant", "kind")}
    named = {"queue": wanted.queue, "task": wanted.task, "model": wanted.model, "tenant": wanted.tenant}
    span = {"step_us": wanted.step_us, "least_at": wanted.since, "before_at": wanted.until, "limit": wanted.limit}
    return {**grouped, **named, **span}


def _cost_row(row: Row) -> CostRow:
    *keys, whole, millionths, rest = row
    return CostRow(*keys, total=whole * ONE + millionths * 1_000_000 + rest)
