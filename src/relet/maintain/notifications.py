"""Create the jobs that send webhooks, and report spending budgets that are running out.

Every worker checks for such events in the background, and the first one to find an event handles it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from relet.formats.moment import time_text
from relet.maintain.protocol import BATCH_PAUSE_US, MAX_BATCHES
from relet.rules.costs.costs import decimal_of, money_text
from relet.rules.webhooks.webhook import DELIVERY_LIMITS
from relet.runtime.clock import MS, SECOND, Ids
from relet.runtime.events import Emitter
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store

BATCH = 200


class CreateWebhookDeliveries(msgspec.Struct):
    """Create a webhook message and a delivery job for each new event, and start this worker's sender if needed."""

    name = "queue webhooks"
    every_us = 250 * MS
    runs_when = PendingWork.WEBHOOKS

    ids: Ids
    start_sender: Callable[[], None]
    _declared: bool = False

    def run(self, store: Store) -> int | None:
        news = store.webhook_backlog()
        if any(news):
            store.isolation.run_one("limit of webhooks", partial(self._declare, store))
        full = news.told and self._create_deliveries(store)
        if any(news):
            self.start_sender()
        return MS if full else None

    def _declare(self, store: Store) -> None:
        """Create the limit on concurrent deliveries, on the first call only. No delivery job can start without it."""
        if not self._declared:
            store.declare_limits(DELIVERY_LIMITS, "relet")
            self._declared = True

    def _create_deliveries(self, store: Store) -> bool:
        """Turn new events into outgoing webhook messages, in batches. Return whether more events may be waiting."""
        return all(store.create_deliveries(self.ids.jobs, BATCH) == BATCH for _ in range(MAX_BATCHES))


class PruneDeliveries(msgspec.Struct):
    """Delete webhook messages that were delivered or abandoned longer ago than the retention period."""

    name = "prune deliveries"
    every_us = 60 * SECOND
    runs_when = PendingWork.ENDS

    keep_us: int

    def run(self, store: Store) -> int | None:
        keep_us = store.longest_retention(self.keep_us).finished_us
        return BATCH_PAUSE_US if store.prune_deliveries(keep_us, BATCH) == BATCH else None


class ReportBudgets(msgspec.Struct):
    """Emit an event for each budget that is nearly used up or exceeded. Only the first worker to notice it does so.

    An exceeded budget takes effect in the store whether or not it is reported.
    """

    name = "budgets"
    every_us = SECOND
    runs_when = PendingWork.BUDGETS

    emit: Emitter

    def run(self, store: Store) -> int | None:
        for name, key, rule, use in store.take_budget_alerts():
            unpriced = "" if use.unpriced_model is None else f" and unpriced tokens of model {use.unpriced_model}"
            self.emit(
                "budget.warned" if use.exceeded_at is None else "budget.exceeded",
                budget=name,
                key=key,
                spent=money_text(decimal_of(use.total), rule.unit) + unpriced,
                amount=str(rule),
                until=time_text(use.until_at),
                does=_describe_action(rule.on_exceeded, rule.closes, rule.limit),
            )
        return None


def _describe_action(action: str, closes: tuple[str, ...], limit: str) -> str:
    """Describe the action that an exceeded budget takes, for the log."""
    effect = "pauses" if action == "pause" else "refuses new jobs in"
    effects = [f"{effect} queue {queue}" for queue in closes]
    return ", ".join([*effects, *([f"pauses limit {limit}"] if limit else [])])
