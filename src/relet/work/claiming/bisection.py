"""Find the one job result (`Settle`) that makes the store reject a transaction, so that the others can be saved.

The results of a rejected transaction are split in halves and retried, until the bad one is alone. What happens next
depends on why the store rejects it:

- If the store rejects its data twice, a simplified copy is tried, without the return value and with ASCII-only error
  text. If the store accepts the copy, the data was at fault, and the job counts as failed.
- If the store rejects the copy too, the store is at fault. The original result is kept and retried later.
- If the reason is not the data at all, the result is also kept and retried later.

This module does no I/O.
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
    """The job result that the store rejected, if a simplified copy of it is being tried instead. Otherwise None.

    The copy has no return value, and its error text is ASCII only.
    """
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
        """Schedule the job results of a rejected transaction to be saved again, in a transaction with nothing else."""
        if settles:
            self._parts.append(Part(session_id, tuple(settles)))

    def put_back(self, part: Part) -> None:
        """Put a group of run outcomes back at the front of the retry queue, because the store did not reply to their
        write.
        """
        self._parts.appendleft(part)

    def refused(self, part: Part, now: int, *, is_data_error: bool) -> Settle | None:
        """Decide how to continue after the store has rejected a retried group of job results.

        A group of several results is split in half. A single result is tried again, postponed, or replaced by a
        simplified copy without the job's return value.

        Return the original result if it was replaced by such a copy, and otherwise None.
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
