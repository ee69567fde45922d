"""The workers' background work for the admin features.

It covers paused and throttled customers, bulk actions, grouping dead letters by cause, and recording deployments.
"""

from __future__ import annotations

from relet.maintain.protocol import BATCH, BATCH_PAUSE_US, MAX_TRANSACTION_US
from relet.runtime.clock import DAY, SECOND, Ids
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class WakeHeldJobs:
    """Make jobs ready again that were postponed because an operator had paused or throttled their customer.

    A job becomes ready as soon as the pause or throttle allows it to run.
    """

    name = "release held jobs"
    every_us = SECOND
    runs_when = PendingWork.HOLDS

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.wake_held(BATCH) >= BATCH else None


class AdvanceBulk:
    """Process the next batch of jobs of an unfinished bulk action, such as a bulk cancel or retry."""

    name = "bulk actions"
    every_us = 2 * SECOND
    runs_when = PendingWork.BULK

    def __init__(self, ids: Ids) -> None:
        self._ids = ids

    def run(self, store: Store) -> int | None:
        if not store.insights.open_bulk_actions():
            return None
        from relet.operations.bulk_steps import step_any  # Imported here because most workers never need it.

        return BATCH_PAUSE_US if step_any(store, self._ids) else None


class TrackCauses:
    """Group dead letters by task and error, and raise an alert when an error is new or has come back.

    The first check reads all unresolved dead letters. Later checks read only those dated after the previous check. That
    can miss a dead letter whose transaction was slow to commit, so once a minute the check also rereads older ones.
    """

    name = "causes"
    every_us = 5 * SECOND
    runs_when = PendingWork.DEAD

    def __init__(self) -> None:
        self._ran_at = 0
        self._looked_back_at = 0

    def run(self, store: Store) -> int | None:
        now = store.now()
        looks_back = not 0 <= now - self._looked_back_at < MAX_TRANSACTION_US
        since = min(now, self._looked_back_at) - MAX_TRANSACTION_US if looks_back else min(now, self._ran_at)
        store.track_causes(since)
        # If an error made the store skip a dead letter, keep the old timestamps so that the next run reads it again.
        if not store.isolation.has_skipped_items:
            self._ran_at = now
            self._looked_back_at = now if looks_back else self._looked_back_at
        return None


class PruneAdminRecords:
    """Delete old records of bulk actions, of customer pauses and throttles, and of groups of similar failures."""

    name = "prune bulk actions"
    every_us = 600 * SECOND

    def __init__(self, keep_us: int) -> None:
        self._keep_us = max(DAY, keep_us)

    def run(self, store: Store) -> int | None:
        keep_us = store.longest_retention(self._keep_us).finished_us
        return BATCH_PAUSE_US if store.prune_admin(keep_us, BATCH) else None


class MarkRelease:
    """Record the app release that this worker runs, so that charts can mark deployments."""

    name = "release"
    every_us = DAY

    def __init__(self, release: str) -> None:
        self._release = release

    def run(self, store: Store) -> int | None:
        store.mark_release(self._release)
        return None
