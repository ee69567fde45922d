"""Detect webhooks and alerts that are not being delivered."""

from __future__ import annotations

from shlex import quote

from relet.job.stored_texts import AUTOMATIC
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.webhooks.webhook import QUEUE, TASK
from relet.runtime.clock import MINUTE

UNCHECKED_CHANNEL_US = 5 * MINUTE


def webhook_problems(snapshot: Snapshot) -> Problems:
    """Report webhooks that are failing or were disabled automatically, and webhook messages that no worker is sending."""
    for row in snapshot.store.insights.webhooks():
        name = row.definition.name
        if row.disabled_at is not None and row.disabled_by == AUTOMATIC:
            what = f"webhook {name} is disabled: {row.disable_reason}"
            advice = f"fix the receiver; then relet webhooks enable {quote(name)}"
            yield Problem(Kind.WEBHOOK_FAILING, name, "warning", what, advice, row.disabled_at, "/webhooks")
        elif row.active and row.failing_since is not None:
            what = f"webhook {name} is failing: {row.error}"
            advice = f"relet webhooks deliveries {quote(name)}"
            quiet = snapshot.is_recent(row.failing_since)
            yield Problem(
                Kind.WEBHOOK_FAILING, name, "warning", what, advice, row.failing_since, "/webhooks", quiet=quiet
            )
    # Workers start their webhook sender on demand, so a missing sender is a problem only if messages are waiting.
    deliveries = snapshot.webhook_queue.deliveries
    if deliveries and not any(worker.live and worker.sends_only for worker in snapshot.workers):
        what = f"no worker sends webhooks ({plural(deliveries.jobs, 'message waits', 'messages wait')})"
        advice = "pip install 'relet[web]' where a worker runs; webhook_slots must not be 0"
        since_at = deliveries.oldest_at
        quiet = snapshot.is_recent(max(since_at, snapshot.last_run_at(QUEUE, TASK)))
        yield Problem(
            Kind.WEBHOOKS_UNSENT, "", "critical", what, advice, since_at, "/webhooks", (Kind.NO_WORKER,), quiet=quiet
        )


def failing_alerts(snapshot: Snapshot) -> Problems:
    """Report alert channels that reject Relet's messages, and channels to which no running process is sending alerts."""
    for channel in snapshot.store.alert_channels():
        name = channel.name
        if channel.failing_since is not None:
            what = f"alerts to channel {name} are failing: {channel.error}"
            advice = f"relet alerts test {quote(name)}"
            yield Problem(Kind.ALERTS_FAILING, name, "warning", what, advice, channel.failing_since, "/health")
        elif snapshot.now - channel.next_at > UNCHECKED_CHANNEL_US:
            what = f"no process sends alerts to channel {name}"
            advice = "upgrade a worker and give it relet[web] and the encryption keys, or run: relet web"
            yield Problem(
                Kind.ALERTS_FAILING, name, "warning", what, advice, channel.next_at, "/health", (Kind.NO_WORKER,)
            )
