"""Keep a copy of each pause with an end that an operator has set on a queue or on a key of a limit.

A queue or a key stores only the pause that ends last, because that is all a claim reads. A budget can therefore replace
an operator's pause. The copy shows that the operator's pause still exists: a resume ends it instead of the budget's
pause, and it applies again if the budget is lifted. A pause without an end is never replaced, so it needs no copy.

The copies are rows of `gate`, under names that are reserved for Relet. No job waits at such a row, and maintenance deletes
it after its end like any unused key.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from relet.store.db.db_connection import Tx


class TimedPause(NamedTuple):
    """An operator's pause that ends at the time `until_at`."""

    by: str
    reason: str
    until_at: int


class PauseTarget(NamedTuple):
    """The primary key of the row in `gate` that holds the copy of a pause."""

    limit_name: str
    key: str


def queue_target(queue: str) -> PauseTarget:
    """Return where the copy of a queue's pause is stored."""
    return PauseTarget("pause:queue", queue)


def key_target(limit: str, key: str) -> PauseTarget:
    """Return where the copy of the pause of a limit's key is stored."""
    return PauseTarget(f"pause:limit:{limit}", key)


def save_timed_pause(tx: Tx, target: PauseTarget, by: str, reason: str, until_at: int | None) -> None:
    """Replace the copy of the operator's pause. If the new pause has no end, only delete the old copy."""
    if until_at is None:
        delete_timed_pause(tx, target)
    else:
        details = msgspec.json.encode([by, reason]).decode()
        tx.run("timed_pause_put", **target._asdict(), until_at=until_at, reason=details)


def read_timed_pause(tx: Tx, target: PauseTarget) -> TimedPause | None:
    """Return the operator's pause, or None if there is none or it has ended."""
    for details, until_at in tx.all("timed_pause_get", **target._asdict()):
        by, reason = msgspec.json.decode(details, type=tuple[str, str])
        return TimedPause(by, reason, until_at)
    return None


def delete_timed_pause(tx: Tx, target: PauseTarget) -> bool:
    """Delete the copy of the operator's pause. Return False if there was none or it had ended."""
    return tx.run("timed_pause_delete", **target._asdict()) > 0
