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
"""The value of the column `step.round` that marks a row as a cursor, and not a real step. See `cursors.py`."""


def assign_positions(tx: Tx) -> None:
    """Number the newly committed events, which fixes the order in which flows receive them.

    Call this before locking the row of any flow step.
    """
    tx.all("event_positions_lock")
    tx.run("event_positions_assign")


def assign_missing_positions(tx: Tx, names: Iterable[str]) -> None:
    """Number the newly committed events, which fixes the order in which flows receive them.

    `names` holds the names of steps that wait for events. To avoid taking a lock, this does nothing if all events with
    the awaited names are already numbered.
    """
    if tx.each("event_named_without_position", [{"event": event} for event in {event_of(name) for name in names}]):
        assign_positions(tx)


def wait_params(key: Row) -> dict[str, Any]:
    """Return the primary key of a waiting flow step and the name of the awaited event, as SQL parameters."""
    return step_key_params(key) | {"event": event_of(key[2]), "pending": 0}


def wait_params_of(row: StepRow) -> dict[str, Any]:
    return wait_params((row.job_id, row.round, row.name, row.key))


def start_after_previous_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Make each step that waits for an event skip the events that its flow has already received.

    Otherwise a flow could get the same event twice, when it waits for the same event name again or restarts itself.

    If an operator has reset the step to run it again, the step skips all events from before the reset.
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
    """Pick the earliest event for a flow that waits for any one of several events, and return its row.

    `rows` has one row for each awaited event. The choice takes two calls:

    1. The first call only returns the earliest event. The worker validates its value, and marks its row as done.
    2. If that event is still the earliest, the second call makes the choice final and deletes the other rows.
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
