"""Find out when the schedules must next be checked for jobs to create, without locking any of them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from relet.errors import UsageError
from relet.rules.schedules.schedule import Schedule
from relet.runtime.clock import FAR_PAST
from relet.store.db.db_connection import Tx, now_in
from relet.store.schedules.deployed import DeployedCode
from relet.store.schedules.reading import definition_of, read_success_counts, unmet

MAX_DORMANT = 200
"""If this many schedules are due, they are checked without first asking whether all of them are dormant."""


def next_check_at(tx: Tx) -> int | None:
    """Return the time of the next check, or None if none is needed until something changes."""
    code = DeployedCode(tx)
    *times, now, unreported = tx.all("schedule_next", after_at=FAR_PAST)[0]
    if unreported or any(_finished_waiting(tx, code)):
        return int(now)
    # A dormant routine keeps its due time, which must not hide the due times of the others.
    if any(at is not None and at <= now for at in times) and _only_dormant_are_due(tx, code, now):
        *times, _, _ = tx.all("schedule_next", after_at=now)[0]
    return min((int(at) for at in times if at is not None), default=None)


def queues_of_due_schedules(tx: Tx, limit: int) -> set[str]:
    """Return the queues for which a check would now create a job."""
    code = DeployedCode(tx)
    queues = {schedule.queue for schedule in _finished_waiting(tx, code)}
    for (text,) in tx.all("schedule_due_definitions", due_at=now_in(tx), limit=limit):
        with suppress(UsageError):
            schedule = definition_of(text)
            if schedule.queue not in queues and not code.is_dormant(schedule):
                queues.add(schedule.queue)
    return queues


def _finished_waiting(tx: Tx, code: DeployedCode) -> Iterator[Schedule]:
    """Yield the due schedules that can fire because the schedules that they depend on have now succeeded."""
    for text, seen in tx.all("schedule_waiting"):
        # Ignore a schedule that a newer version of Relet wrote. Workers of that version create its jobs.
        with suppress(UsageError):
            waiting = definition_of(text)
            successes = read_success_counts(tx, waiting.depends_on)
            if not unmet(waiting, msgspec.json.decode(seen), successes) and not code.is_dormant(waiting):
                yield waiting


def _only_dormant_are_due(tx: Tx, code: DeployedCode, now: int) -> bool:
    due = tx.all("schedule_due_definitions", due_at=now, limit=MAX_DORMANT)
    try:
        return len(due) < MAX_DORMANT and all(code.is_dormant(definition_of(text)) for (text,) in due)
    except UsageError:  # The check reports the definition that cannot be read.
        return False
