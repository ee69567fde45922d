"""Deliver an event, or the outcome of a child job, to the flow that waits for it.

A flow stores each wait as a row in the table `step`. To "answer" the wait is to write the event or outcome to that row.

An event reaches a flow if the event's `number`, which is drawn at its commit, is higher than the job's `event_mark`,
which is read at the enqueue. On PostgreSQL, number 10 can become visible after number 11. Committed events therefore
also get a `position`, under one lock, and waits take events only in the order of their positions.

The sender and the waiting flow each flag the row that they write, and a later transaction processes the flagged rows.
If both write at the same time, the one that commits last therefore finds the other. Neither waits for an open
transaction, and a crash loses nothing.

    event.delivered    null for a new event                   `deliver_event` answers the waits for it
    step.pending = 1   a new wait, also for an existing job   `answer_new_waits` searches for its answer
    step.pending = 2   an answered wait                       `wake_flows` makes the flow due once it is not running

A child job writes its outcome to the flow's row in the transaction in which it ends, because the job may be deleted
before any maintenance task runs.

Several transactions can write an unanswered row, so all lock in the same order: the lock on positions, then waits for
events by primary key, then waits for child jobs by child id. `answer_new_waits` and `wake_flows` skip locked rows and
never wait for them.
"""

from __future__ import annotations

from collections.abc import Sequence

from relet.job.steps import StepKind
from relet.store.db.db_connection import Row, Tx
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.resolve import mark_parents
from relet.store.flows.reading import step_key_params
from relet.store.flows.waits import wait_params
from relet.store.port.flows import NewEvent
from relet.store.port.isolation import Selection

_ANSWERED = {"pending": 2}


def store_event(event: NewEvent) -> SqlScript[int]:
    """Store an event with a plain insert that blocks no other transaction, because the caller's transaction may stay
    open.

    Return how many flow steps are currently waiting for the event.
    """
    yield SqlStep("event_new", [event._asdict()])
    return len((yield SqlStep("event_waits", [{"id": event.id, "limit": 2**31}], fetch=True)))


def deliver_event(tx: Tx, event_id: bytes, limit: int) -> tuple[int, int]:
    """Deliver an event to up to `limit` flow steps that wait for it.

    The event must already have its position in the delivery order. Return how many steps were found, and how many of
    them received an earlier event instead.
    """
    waits = tx.all("event_waits", id=event_id, limit=limit)
    answers = _answer_waits(tx, waits)
    if len(waits) < limit:
        tx.run("event_mark_delivered", id=event_id)
    return len(waits), sum(by != event_id for (by,) in answers)


def deliver_pending_events(tx: Tx, selection: Selection) -> int:
    """Deliver stored events to the flows that wait for them, where the code that emitted the event could not do so.

    Return the amount of work done, which is the number of waiting steps, counting at least one per event.
    """
    limit = selection.limit
    waits: list[Row] = []
    delivered: list[bytes] = []
    done = 0
    for (event_id,) in selection.take(tx.all("event_undelivered", limit=selection.read_limit), "event"):
        event_waits = tx.all("event_waits", id=event_id, limit=limit)
        waits += event_waits
        delivered += [event_id] if len(event_waits) < limit else []
        if (done := done + max(1, len(event_waits))) >= limit:
            break
    _answer_waits(tx, waits)
    tx.many("event_mark_delivered", [{"id": event_id} for event_id in delivered])
    return done


def deliver_to_selected_flows(event_id: bytes, tx: Tx, selection: Selection) -> int:
    """Deliver an event to the selected flows only, without marking the event as delivered.

    Return how many waiting steps received an event.
    """
    return len(
        _answer_waits(tx, selection.take(tx.all("event_waits", id=event_id, limit=selection.read_limit), "flow"))
    )


def _answer_waits(tx: Tx, waits: Sequence[Row]) -> list[Row]:
    """Give each of these waiting flow steps the earliest event that matches it. Return the ids of the events used."""
    return tx.each("step_answer_event", [wait_params(row) | _ANSWERED for row in sorted(set(waits))]) if waits else []


def answer_new_waits(tx: Tx, selection: Selection) -> int:
    """Check the flow steps that have just begun to wait, in case their event has already occurred or their child job
    has ended.

    Return how many steps were checked.
    """
    records = selection.take(tx.all("step_unchecked", limit=selection.read_limit), "flow")
    # A locked child job may be ending right now without noticing the waiting flow, so check again later.
    _, locked = mark_parents(tx, {row[5] for row in records if row[5] is not None})
    if records := [row for row in records if row[5] not in locked]:
        tx.many("step_unmark", [step_key_params(row) for row in records])
    _answer_waits(tx, [row for row in records if row[4] == StepKind.WAIT])
    if children := [{"job_id": row[0], "child_id": row[5]} for row in records if row[5] is not None]:
        tx.each("step_answer_child", children)
    return len(records)


def wake_flows(tx: Tx, selection: Selection) -> int:
    """Wake the flows whose awaited events or child job outcomes have arrived.

    Return the number of completed waits that were processed.
    """
    answers = selection.take(tx.all("step_answered", limit=selection.read_limit), "flow")
    if answers:
        tx.many("step_unmark", [step_key_params(row) for row in answers])
    if flows := sorted({job_id for job_id, *_, others_open in answers if not others_open}):
        tx.many("flow_wake", [{"job_id": job_id} for job_id in flows])
    return len(answers)
