"""Carry a flow's place among the events of a name into its next round, or into its rerun.

A cursor is a row of the table `step` in round 0. A new wait takes only events after the cursor's `event_position`.

| Name | Key | Meaning |
|---|---|---|
| `$each:NAME` | empty | The cursor of `flow.each`. It also admits events from before the flow's mark. |
| `NAME` | empty | The cursor of `flow.wait_for` and `flow.first`. |
| `$each:NAME` | `backlog` | Those two have left events unread, and may take them even from before the mark. |

A backlog is named like the cursor of `flow.each`, because the workers of 0.2.0 then keep its events too.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from relet.job.requirements import EVENT_CURSORS
from relet.job.steps import MAILBOX_PREFIX, StepRow
from relet.store.db.db_connection import Tx
from relet.store.db.options import with_changes
from relet.store.dependencies.stored_keys import key_range
from relet.store.flows.requirement import require_current_workers
from relet.store.flows.waits import CURSOR_ROUND, assign_missing_positions, wait_params
from relet.store.port.flows import NextRound, StepRecord

_BACKLOG = "backlog"


def save_cursors(tx: Tx, row: StepRow, next_round: NextRound) -> None:
    """Let the next round continue with the first unread event of each name that the ending round has waited for.

    Call this before updating `event_mark`, the column that marks the oldest event that the flow can still receive.
    """
    job_id = row.job_id
    assign_missing_positions(tx, [*next_round.mailboxes, *next_round.awaited])
    for name in next_round.mailboxes:
        tx.many("cursor_open_mailbox", [_cursor(job_id, name)])
    if next_round.received:
        tx.many("cursor_advance", [wait_params((job_id, row.round, *key)) for key in next_round.received])
    unread = tx.each("cursor_first_unread", [_cursor(job_id, name) for name in next_round.awaited])
    stored = tx.all("cursors_of_waits", job_id=job_id)
    if outdated := [_cursor(job_id, name, key) for name, key in stored if name not in next_round.awaited]:
        tx.many("wait_erase", outdated)
    for name, position in unread:
        rows = (_cursor(job_id, name), _cursor(job_id, MAILBOX_PREFIX + name, _BACKLOG))
        tx.many("cursor_set", [cursor | {"event_mark": position - 1} for cursor in rows])
    if unread:
        require_current_workers(tx, job_id, EVENT_CURSORS)


def earlier_mailboxes(tx: Tx, job_id: bytes, task: str, key: str) -> list[tuple[bytes, str]]:
    """Return the `flow.each` loops of the flows that ran just before this one under its unique key, as (job id, name)."""
    return tx.all("rerun_earlier_mailboxes", job_id=job_id, **key_range(task, key))


def inherit_cursors(tx: Tx, job_id: bytes, mailboxes: Sequence[tuple[bytes, str]]) -> None:
    """Make the `flow.each` loops of a rerun continue where the loops from `earlier_mailboxes` have stopped."""
    assign_missing_positions(tx, (name for _, name in mailboxes))
    for earlier_id, name in mailboxes:
        cursor = _cursor(job_id, name)
        for position, was_cancelled in tx.each("rerun_mailbox_position", [_cursor(earlier_id, name)]):
            # A flow that replaces a cancelled one does not get the events from before its own enqueue.
            if was_cancelled:
                tx.many("cursor_open_mailbox", [cursor])
            tx.many("cursor_set", [cursor | {"event_mark": position}])


def reserve_reruns(tx: Tx, job_ids: Iterable[bytes]) -> None:
    """Keep the waiting reruns of these flows from older workers, which would not inherit the cursors.

    An enqueue does this too, but it may come before the flow has begun its loop, or from an older producer.
    """
    reruns = tx.each("reruns_waiting", [{"job_id": job_id} for job_id in job_ids])
    for (rerun_id,) in tx.each("rerun_lock", [{"job_id": job_id} for (job_id,) in reruns]):
        require_current_workers(tx, rerun_id, EVENT_CURSORS)


def share_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Let a flow's new child jobs receive the same events as the flow, if they were started with `share_events=True`."""
    rows = [
        {"job_id": record.row.job_id, "child_id": record.row.child_id} for record in records if record.shares_events
    ]
    if not rows:
        return
    for name in ("events_share_mark", "events_share_start"):
        tx.many(name, rows)
    for child_id, options, events_since_at in tx.each("events_share_since", rows):
        tx.run("retry_options", job_id=child_id, options=with_changes(options, {"events_since_at": events_since_at}))
    for child_id in {child_id for child_id, key in tx.each("events_share_cursors", rows) if key == _BACKLOG}:
        require_current_workers(tx, child_id, EVENT_CURSORS)


def _cursor(job_id: bytes, name: str, key: str = "") -> dict[str, Any]:
    return wait_params((job_id, CURSOR_ROUND, name, key))
