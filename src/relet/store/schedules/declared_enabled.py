"""Apply a change of the option `enabled` to a stored schedule.

Only a change counts, so that neither a restart nor an upgrade undoes what an operator has decided.
"""

from __future__ import annotations

from typing import NamedTuple

from relet.formats.textsafe import storable
from relet.rules.schedules.schedule import Schedule, is_disabled_by_failures
from relet.store.db.db_connection import Tx
from relet.store.port.rows import ScheduleRow
from relet.store.schedules.firing import restarted_progress

DISABLED_REASON = "it was declared as disabled"


class EnabledChange(NamedTuple):
    """The new value of the column `declared_enabled`, and its effect on the schedule."""

    declared: int | None
    enables: bool
    disables: bool


def given_enabled(schedule: Schedule) -> int | None:
    """Return the option `enabled` as 0 or 1, or None if it was omitted."""
    if not schedule.enabled:
        return 0
    return 1 if schedule.is_enabled_given is True else None


def plan_enabled_change(tx: Tx, row: ScheduleRow, schedule: Schedule) -> EnabledChange | None:
    """Compare the option with its previous value. Return None if nothing must be written."""
    for stored, is_disabled_by_code in tx.all("schedule_declared_enabled", schedule=schedule.name):
        previous = row.definition.enabled if stored is None else bool(stored)
        can_enable = bool(is_disabled_by_code) and not previous
        declared = given_enabled(schedule)
        if declared is None and can_enable:
            declared = 0  # The earlier False stays in force, and a later True is a change.
        if declared != stored:
            # A schedule that failures have disabled may still have trial runs, which must end too.
            may_run = row.disabled_at is None or is_disabled_by_failures(row.disabled_by, row.disable_reason)
            return EnabledChange(
                declared, enables=declared == 1 and can_enable, disables=declared == 0 and previous and may_run
            )
    return None


def apply_enabled_change(tx: Tx, row: ScheduleRow, change: EnabledChange, by: str, now: int) -> None:
    """Write the change. `row` must be locked, and have the new definition."""
    name = row.definition.name
    tx.run("schedule_set_declared_enabled", schedule=name, declared_enabled=change.declared)
    if change.disables:
        tx.run("schedule_disable_by_code", schedule=name, disabled_at=now, by=storable(by), reason=DISABLED_REASON)
    elif change.enables:
        progress = restarted_progress(row, now)
        tx.run("schedule_enable", schedule=name, settled_at=progress.settled_until, next_at=progress.next_at)
