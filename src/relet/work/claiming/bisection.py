"""Find the one job outcome (`Settle`) that makes the store reject a transaction, so that the others can be written.

The outcomes of a rejected transaction are split in halves until the offending one is alone. If the store twice rejects
that outcome's data, a simplified form is tried, without the result and with ASCII-only error text. If the store accepts
that form, the data was at fault and the run counts as failed. Otherwise the store is at fault, and the original outcome
is kept and retried later.

An outcome that is rejected for a reason other than its data is also kept and retried later. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle
from relet.job.state import State
from relet.runtime.clock import SECOND

TRIES = 2
RETRY_DELAY_US = 30 * SECOND


class Part(msgspec.Struct, frozen=True):
    """A subset of the job results from a rejected transaction, retried separately to isolate the bad one."""

    session_id: bytes
    settles: tuple[Settle, ...]
    original: Settle | None = None
    """The original run outcome, if this group holds only a simplified copy of it (no result, ASCII-only error)."""
    tries: int = 0


class Bisection:
    """Retries the job results of a rejected transaction in ever smaller groups, to isolate the bad one."""

    def __init__(self) -> None:
        self._parts: deque[Part] = deque()
        self._postponed: list[tuple[int, Part]] = []

    def next(self, now: int) -> Part | None:
        """Return the next group of run outcomes to try writing again now, or None."""
        if self._parts:
            return self._parts.popleft()
        if self._postponed and self._postponed[0][0] <= now:
            return self._postponed.pop(0)[1]
        return None

    def wake_at(self) -> int | None:
        """Return when to retry saving the next job result that the store rejected, or None if no retry is scheduled."""
        return self._postponed[0][0] if self._postponed else None

    def begin(self, session_id: bytes, settles: Sequence[Settle]) -> None:
        """Queue the run outcomes of a rejected transaction, to be retried without the rest of that transaction."""
        if settles:
            self._parts.append(Part(session_id, tuple(settles)))

    def put_back(self, part: Part) -> None:
        """Put a group of run outcomes back at the front of the retry queue, because the store did not reply to their
        write.
        """
        self._parts.appendleft(part)

    def refused(self, part: Part, now: int, *, is_data_error: bool) -> Settle | None:
        """Handle a group of run outcomes that the store rejected again, by splitting, retrying or postponing it.

        A single offending outcome may instead be replaced by a simplified copy without its result. In that case the
        offending outcome is returned, and otherwise None.
        """
        culprit, *others = part.settles
        if others:
            middle = len(part.settles) // 2
            for half in (part.settles[middle:], part.settles[:middle]):
                self._parts.appendleft(Part(part.session_id, half))
            return None
        if part.original is None and part.tries + 1 < TRIES:
            self._parts.append(replace(part, tries=part.tries + 1))
            return None
        if not is_data_error or part.original is not None or _simplified(culprit) == culprit:
            self._postponed.append((now + RETRY_DELAY_US, Part(part.session_id, (part.original or culprit,))))
            return None
        self._parts.appendleft(Part(part.session_id, (_simplified(culprit),), original=culprit))
        return culprit


def _simplified(culprit: Settle) -> Settle:
    """Return a copy of a run outcome that is easier to store: no result, no traceback, and a short ASCII error.

    A successful job becomes a dead letter, because its result cannot be saved.
    """
    error = culprit.error.encode("ascii", "replace").decode()[:500] or "the store refused the result of this run"
    simplified = msgspec.structs.replace(culprit, result=None, error=error, stack="")
    if culprit.to is not State.SUCCEEDED:
        return simplified
    counters = culprit.counters._replace(attempt=culprit.counters.attempt + 1)
    return msgspec.structs.replace(
        simplified, ended=Ended.FAILURE, to=State.DEAD, counters=counters, dead_reason=DeadReason.PERMANENT
    )
