"""Deliver an event, or the outcome of a child job, to the flow that waits for it, and delete old events.

Each wait of a flow is a row in the table `step`. To "answer" a wait is to write the event or outcome to that row.

A flow receives only the events that were committed after it was enqueued. For this, each event gets an increasing
`number` at its commit, and each job saves the latest number as its `event_mark` at its enqueue. A flow from an
outbox gets its mark only at the relay, so it also receives the events that are dated after its option `events_since_at`.

The numbers cannot define the order of delivery, because on PostgreSQL event 10 can become visible after event 11.
Committed events therefore also get a `position`, which is assigned under a single lock. Flows receive events in the
order of these positions.

One transaction may send an event just as another saves the flow's wait for it, and neither sees the other's row. Each
therefore flags its own row, and a later transaction processes the flagged rows. When the second row to be committed is
processed, the first is visible. No transaction waits for another, and a crash loses nothing. The flags are:

- `event.delivered is null`: a new event. `deliver_event` answers the waits for it.
- `step.pending = 1`: a new wait. `answer_new_waits` looks for its event, or for its child job's outcome.
- `step.pending = 2`: an answered wait. `wake_flows` makes the flow due as soon as it is not running.

Unlike an event, a child job's outcome is written to the flow's row at once, in the transaction in which the job ends.
The job could be deleted before a later transaction runs.

Several transactions may try to answer the same wait. To avoid deadlocks, all take their locks in this order: the lock
for assigning positions, waits for events by primary key, waits for child jobs by child id. `answer_new_waits` and
`wake_flows` skip locked rows and never wait for them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from relet.job.steps import StepKind
from relet.runtime.clock import id_at
from relet.store.db.codes import Pending
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Params, Row, SqlScript, SqlStep, Tx
from relet.store.db.retention import retention_params
from relet.store.dependencies.resolve import mark_parents
from relet.store.flows.reading import step_key_params
from relet.store.flows.waits import wait_params
from relet.store.port.flows import EventHorizon, HorizonSearch, HorizonStage, NewEvent
from relet.store.port.isolation import NO_LIMIT, Selection
from relet.store.port.page import FIRST_ID, LAST_ID

_ANSWERED = {"pending": Pending.WAKE}


# ── Delivery ──


def store_event(event: NewEvent) -> SqlScript[int]:
    """Store an event, and return how many flow steps are waiting for it at the moment.

    This only inserts a row, because the caller's transaction may stay open for long. It blocks no other transaction,
    except one that repeats the same event.
    """
    yield SqlStep("event_new", [event._asdict()])
    return len((yield SqlStep("event_waits", [{"id": event.id, "limit": 2**31}], fetch=True)))


def deliver_event(tx: Tx, event_id: bytes, limit: int) -> tuple[int, int]:
    """Deliver an event to up to `limit` flow steps that are waiting for it.

    A step always gets the oldest event that it matches. If an older event is still undelivered, the step gets that one
    instead. Returns (number of steps found, number of them that got an older event).

    Call `assign_positions` first, which numbers new events from oldest to newest.
    """
    waits = tx.all("event_waits", id=event_id, limit=limit)
    answers = _answer_waits(tx, waits)
    if len(waits) < limit:
        tx.run("event_mark_delivered", id=event_id)
    return len(waits), sum(by != event_id for (by,) in answers)


def deliver_pending_events(tx: Tx, selection: Selection) -> int:
    """Deliver new events, and return the number of deliveries. An event for which no step waits counts as one."""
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
    """Deliver an event to the waiting flows that `selection` allows. Return the number of steps that got an event.

    This lets the caller skip a flow that causes errors. Skipped flows can receive the event later.
    """
    return len(
        _answer_waits(tx, selection.take(tx.all("event_waits", id=event_id, limit=selection.read_limit), "flow"))
    )


def _answer_waits(tx: Tx, waits: Sequence[Row]) -> list[Row]:
    """Answer each of these waits with the earliest event that matches it. Return the ids of the events used."""
    return tx.each("step_answer_event", [wait_params(row) | _ANSWERED for row in sorted(set(waits))]) if waits else []


def answer_new_waits(tx: Tx, selection: Selection) -> int:
    """Answer the new waits whose event has occurred or whose child job has ended. Return how many were checked."""
    records = selection.take(tx.all("step_unchecked", limit=selection.read_limit), "flow")
    # If a step waits for a child job that another transaction has locked, check the step later.
    # That transaction may be finishing the child job right now, and would not know to wake this step.
    _, locked = mark_parents(tx, {row[5] for row in records if row[5] is not None})
    if records := [row for row in records if row[5] not in locked]:
        tx.many("step_unmark", [step_key_params(row) for row in records])
    _answer_waits(tx, [row for row in records if row[4] == StepKind.WAIT])
    if children := [{"job_id": row[0], "child_id": row[5]} for row in records if row[5] is not None]:
        tx.each("step_answer_child", children)
    return len(records)


def wake_flows(tx: Tx, selection: Selection) -> int:
    """Resume the suspended flows that have an answered wait. Return the number of waits that were handled."""
    answers = selection.take(tx.all("step_answered", limit=selection.read_limit), "flow")
    if answers:
        tx.many("step_unmark", [step_key_params(row) for row in answers])
    if flows := sorted({job_id for job_id, *_, others_open in answers if not others_open}):
        tx.many("flow_wake", [{"job_id": job_id} for job_id in flows])
    return len(answers)


# ── Deleting old events ──


_JOB_STATEMENTS = "event_horizon_page_ends", "event_horizon_of_jobs"
_RERUN_STATEMENTS = "event_horizon_rerun_page_end", "event_horizon_of_reruns"
_ID_TIME_BYTES = 6
"""The length of the time in milliseconds at the start of an id."""


class EventRetentionMethods(StoreMethods):
    """The store methods that delete old events.

    Events are kept for every unfinished or dead job that may be a flow. Only the code can tell that a task is not a
    flow. For a dead job that fact is stored, because a dead letter can outlive the code of its task.
    """

    def has_old_events(self, older_us: int) -> bool:
        """Return whether any event is older than `older_us`."""
        with self._db.read() as tx:
            return bool(tx.all("event_any_old", **retention_params(tx, older_us)))

    def event_horizon(self, plain_tasks: Collection[str] = ()) -> EventHorizon:
        """Return the cutoff before which flow events can be deleted, because no job can receive them any more.

        Computing it reads every unfinished and dead job. The jobs of `plain_tasks`, which are not flows, need no events.
        """
        search = self.start_horizon_search()
        while not search.is_complete:
            search = self.continue_horizon_search(search, plain_tasks, NO_LIMIT)
        return search.horizon

    def start_horizon_search(self) -> HorizonSearch:
        """Start to compute `event_horizon` in steps. The result is also safe for the jobs that are enqueued meanwhile."""
        ((mark, now),) = self._read_rows("event_horizon_start")
        return HorizonSearch(EventHorizon(mark, now), id_at(now), HorizonStage.FUTURE_IDS)

    def continue_horizon_search(self, search: HorizonSearch, plain_tasks: Collection[str], limit: int) -> HorizonSearch:
        """Read the next page of a search, which has about `limit` jobs of each state."""
        page_ends, marks = _RERUN_STATEMENTS if search.stage is HorizonStage.RERUNS else _JOB_STATEMENTS
        ends: list[bytes] = [end or LAST_ID for end in self._read_rows(page_ends, past=search.after, limit=limit)[0]]
        end = min(ends)[:_ID_TIME_BYTES] + LAST_ID[_ID_TIME_BYTES:]
        rows = self._read_rows(marks, past=search.after, id=end)
        cutoffs = [search.horizon, *((mark, at) for task, mark, at in rows if task not in plain_tasks)]
        horizon = EventHorizon(
            event_mark=min(mark for mark, _ in cutoffs if mark is not None),
            since_at=min(at for _, at in cutoffs if at is not None),
        )
        if end == LAST_ID:
            return HorizonSearch(horizon, FIRST_ID, HorizonStage(search.stage + 1))
        return HorizonSearch(horizon, end, search.stage)

    def prune_events(self, older_us: int, limit: int, horizon: EventHorizon | None = None) -> int:
        """Delete flow events that are older than `older_us`, and return how many were deleted.

        An event is kept if a job could still receive it, or if a flow's cursor has not passed it yet. `horizon`
        defaults to `event_horizon()`.
        """
        horizon = horizon or self.event_horizon()
        # Find the events to delete before opening the write transaction, because the search can be slow.
        with self._db.read() as tx:
            events = tx.all("event_unneeded", **retention_params(tx, older_us), limit=2 * limit, **horizon._asdict())
        return min(limit, sum(self._write_batch("old events", partial(_erase_events, events), limit))) if events else 0

    def mark_plain_dead(self, plain_tasks: Collection[str], after: bytes, limit: int) -> bytes | None:
        """Record which dead letters are ordinary jobs and not flows, so that old flow events can be deleted.

        A dead flow may need old events when it is retried. The store cannot always tell whether a dead job is a flow,
        so it keeps the events until this method has marked the job as ordinary. `plain_tasks` names the tasks that are
        not flows.

        One call handles up to `limit` dead letters. It returns a cursor to pass as `after` in the next call, or None at
        the end.
        """
        page = self._read_rows("dead_unmarked", past=after, limit=limit)
        if rows := [{"job_id": job_id} for job_id, task in page if task in plain_tasks]:
            self._write_batch("dead letters of plain tasks", partial(_mark_plain, rows))
        return page[-1][0] if len(page) == limit else None


def _erase_events(events: Sequence[Row], tx: Tx, selection: Selection) -> int:
    rows = [{"id": event_id} for (event_id,) in selection.take(events, "event")]
    if rows:
        tx.many("erase_event", rows)
    return len(rows)


def _mark_plain(rows: Sequence[Params], tx: Tx, selection: Selection) -> None:
    tx.many("dead_mark_plain", selection.take(rows, "job", lambda row: row["job_id"]))
