"""Store the flow steps that wait for events, decide which of several awaited events came first, and change timeouts.

`delivery.py` describes how events are ordered, and the order in which the waiting steps are locked.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from relet.errors import Refused
from relet.formats.ids import id_text
from relet.formats.textsafe import storable
from relet.job.steps import FIRST_WINNER, StepKind, StepRow, StepState, event_of
from relet.rules.why.flows import find_step
from relet.store.db.codes import Pending
from relet.store.db.db_connection import Row, Tx
from relet.store.flows.reading import flows_among, step_key_params, step_of, steps_of_round
from relet.store.port.flows import StepRecord
from relet.store.port.store import Insights

CURSOR_ROUND = 0
"""The value of the column `step.round` that marks a row as a cursor, and not a real step. See `rounds.py`."""


# ── Waiting for events ──


def assign_positions(tx: Tx) -> None:
    """Number the newly committed events, which fixes the order in which flows receive them.

    Call this before locking the row of any flow step.
    """
    tx.all("event_positions_lock")
    tx.run("event_positions_assign")


def assign_missing_positions(tx: Tx, names: Iterable[str]) -> None:
    """Call `assign_positions` only if an awaited event has no position yet, because that call takes a lock.

    `names` holds the names of the steps that wait for events.
    """
    if tx.each("event_named_without_position", [{"event": event} for event in {event_of(name) for name in names}]):
        assign_positions(tx)


def wait_params(key: Row) -> dict[str, Any]:
    """Return the primary key of a waiting flow step and the name of the awaited event, as SQL parameters."""
    return step_key_params(key) | {"event": event_of(key[2]), "pending": Pending.NOTHING}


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


def note_early_events(tx: Tx, records: Sequence[StepRecord]) -> None:
    """Mark the new waits whose event seems to have come too early.

    This cannot be left to the timeout, because retention may by then have deleted the event, or the flows that show
    that its name is reused.
    """
    if waits := [
        wait_params_of(record.row) | {"parent_id": record.looks_back_to} for record in records if record.looks_back_to
    ]:
        tx.many("wait_note_early_event", waits)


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


# ── Changing when a wait ends ──


def skip_step(tx: Tx, job_id: bytes, step: str, by: str) -> StepRow:
    """End a flow's sleep or timed wait early, so that the flow is woken. Return the step as it was before.

    `step` is the step's label. Raises NotFound if the flow has no such step, and Refused if the step cannot be skipped.
    """
    flow = next(iter(flows_among(tx, [job_id])), None)
    if flow is None or flow.state.ended:
        problem = "has no recorded steps" if flow is None else f"has ended (it is {flow.state})"
        raise Refused(
            f"No step of job {id_text(job_id)} can be skipped, because the job {problem}. Nothing was changed."
        )
    rows = steps_of_round(tx, flow)
    open_rows = [row for row in rows if row.state is StepState.OPEN]
    row = find_step(rows if any(row.label == step for row in rows) else open_rows, step, "unfinished step")
    if row.kind not in (StepKind.SLEEP, StepKind.WAIT):
        raise Refused(f"The step {row.label} cannot be skipped, because it is neither a sleep nor a wait for an event.")
    if row.due_at is None and row.state is StepState.OPEN:
        raise Refused(
            f"The wait for {row.label} cannot be skipped. Skipping makes a wait time out, but this one has no "
            f"timeout. Nothing was changed. Emit the event {row.event!r} instead."
        )
    if not any(tx.counts("step_skip", [wait_params_of(row) | {"by": storable(by)}])):
        raise Refused(f"The step {row.label} has already ended, so it cannot be skipped. Nothing was changed.")
    return row


def extend_waits(tx: Tx, job_ids: Sequence[bytes], until: int) -> int:
    """Let no open wait of these flows time out before `until`. Return the number of flows that now wait longer.

    Each flow still wakes at its old timeout, and is then suspended again.
    """
    waits = sorted(tx.each("wait_open", [{"job_id": job_id} for job_id in job_ids]))
    changed = tx.counts("wait_extend", [step_key_params(wait) | {"due_at": until} for wait in waits])
    return len({wait[0] for wait, count in zip(waits, changed, strict=True) if count})


def closed_breakers(insights: Insights, rows: Iterable[StepRow]) -> set[str]:
    """Return the names of the circuit breakers that have postponed any of these steps, and have closed since."""
    breakers = map(insights.breaker, {name for row in rows if (name := row.awaited_breaker)})
    return {breaker.name for breaker in breakers if breaker is not None and breaker.status.opened_at is None}
