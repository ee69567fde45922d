"""Write the records of waits for events, and choose the winner of `flow.first`.

`delivery.py` describes how events are ordered, and the order in which their waits are locked.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from relet.job.steps import FIRST_WINNER, StepRow, StepState, event_of
from relet.store.db.db_connection import Row, Tx
from relet.store.flows.reading import step_key_params, step_of
from relet.store.port.flows import StepRecord

CURSOR_ROUND = 0
"""The value of `step.round` for a cursor: the position up to which a flow's earlier rounds have read an event's name."""


def assign_positions(tx: Tx) -> None:
    """Give a position to every committed event that has none. Call this before locking any step row."""
    tx.all("event_positions_lock")
    tx.run("event_positions_assign")


def assign_missing_positions(tx: Tx, names: Iterable[str]) -> None:
    """Assign positions if that could give an event to a wait with one of these record names."""
    if tx.each("event_named_without_position", [{"event": event} for event in {event_of(name) for name in names}]):
        assign_positions(tx)


def wait_params(key: Row) -> dict[str, Any]:
    """Return the primary key of a wait's record and the name of its event, as SQL parameters."""
    return step_key_params(key) | {"event": event_of(key[2]), "pending": 0}


def wait_params_of(row: StepRow) -> dict[str, Any]:
    return wait_params((row.job_id, row.round, row.name, row.key))


def start_after_previous_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Make each new wait skip the events that its mailbox, or an earlier round of its flow, has already received.

    A wait that replaces a reset record skips all events from before the reset.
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
    """Return the one of these waits that has received the earliest event, and delete the others if it is the winner.

    It is the winner only if `rows` shows it as done, which means that the worker has found its value to be valid.
    Otherwise the worker must check the returned row, and call again.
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
    """Let the child jobs that these records have just enqueued receive the events that reach their flow, if they ask to."""
    rows = [
        {"job_id": record.row.job_id, "child_id": record.row.child_id} for record in records if record.shares_events
    ]
    for name in ("events_share_mark", "events_share_start", "events_share_cursors") if rows else ():
        tx.many(name, rows)
