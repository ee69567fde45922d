"""Store the flow steps that wait for events, and decide which of several awaited events came first.

`delivery.py` describes how events are ordered, and the order in which the waiting steps are locked.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from relet.job.steps import FIRST_WINNER, StepRow, StepState, event_of
from relet.store.db.db_connection import Row, Tx
from relet.store.flows.reading import step_key_params, step_of
from relet.store.port.flows import StepRecord

CURSOR_ROUND = 0
"""The value of the column `step.round` for a row that is not a step, but a bookmark in the flow's events.

A flow can restart itself from the top. The bookmark records the last event of one name that it received before the
restart.
"""


def assign_positions(tx: Tx) -> None:
    """Number the newly committed events, which fixes their delivery order. Call this before locking any step row."""
    tx.all("event_positions_lock")
    tx.run("event_positions_assign")


def assign_missing_positions(tx: Tx, names: Iterable[str]) -> None:
    """Give new events their places in the delivery order, but only if a step with one of these names could receive one."""
    if tx.each("event_named_without_position", [{"event": event} for event in {event_of(name) for name in names}]):
        assign_positions(tx)


def wait_params(key: Row) -> dict[str, Any]:
    """Return the primary key of a waiting flow step and the name of the awaited event, as SQL parameters."""
    return step_key_params(key) | {"event": event_of(key[2]), "pending": 0}


def wait_params_of(row: StepRow) -> dict[str, Any]:
    return wait_params((row.job_id, row.round, row.name, row.key))


def start_after_previous_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Make each new wait of a flow skip the events that the flow has already received.

    The flow may have received them in an earlier wait on the same mailbox, or before it restarted itself. If an
    operator has reset the step, the wait skips all events from before the reset.
    """
    if reset := [
        wait_params_of(record.row) | {"reset_name": record.reset_name} for record in records if record.reset_name
    ]:
        tx.many("wait_start_after_reset", reset)
    rows = [
        wait_params_of(record.row)
        | {
            "n": CURSOR_ROUND if record.previous_key is None else record.row.round,
            "previous_key": record.previous_key or "",
        }
        for record in records
        if record.row.state is StepState.OPEN
    ]
    if rows:
        tx.many("wait_start_after", rows)


def keep_earliest_event(tx: Tx, rows: Sequence[StepRow]) -> StepRow:
    """Decide which event came first when a flow waits for any one of several events, and return that event's step.

    The worker must validate the event's value before the choice is final. It shows that it has done so by passing that
    step as done in `rows`, and the other steps are then deleted. Until then, the worker must validate the returned step
    and call again.
    """
    ordered = sorted(rows, key=lambda row: (row.name, row.key))
    waits = [wait_params_of(row) for row in ordered]
    assign_missing_positions(tx, (row.name for row in rows))
    tx.each("step_lock", waits)
    tx.each("step_answer_event", waits)
    _, name = min(tx.each("wait_position", waits))
    earliest = next(wait for wait in waits if wait["name"] == name)
    if any(row.name == name and row.state is StepState.DONE for row in rows):
        tx.many("wait_mark_winner", [earliest | {"task": FIRST_WINNER}])
        if losers := [wait for wait in waits if wait is not earliest]:
            tx.many("wait_erase", losers)
    return step_of(tx.each("step_one", [earliest])[0])


def share_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Let new child jobs receive the same events as their parent flow, for the steps that set `shares_events`."""
    rows = [
        {"job_id": record.row.job_id, "child_id": record.row.child_id} for record in records if record.shares_events
    ]
    for name in ("events_share_mark", "events_share_start", "events_share_cursors") if rows else ():
        tx.many(name, rows)
