"""Find the one settle (a run's outcome) that makes the store reject a turn, so that the others can be saved.

The settles of a rejected turn are split in halves and retried, until the bad one is alone. What happens next depends on
why the store rejects it:

- If the store rejects its data twice, a simplified copy is tried, without the return value and with ASCII-only error
  text. If the store accepts the copy, the data was at fault, and the job counts as failed.
- If the store rejects the copy too, the store is at fault. The original settle is kept and retried later.
- If the reason is not the data at all, the settle is also kept and retried later.

This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from relet.formats.secret_finder import beginning
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle
from relet.job.state import State
from relet.runtime.clock import SECOND

TRIES = 2
RETRY_DELAY_US = 30 * SECOND


class Part(msgspec.Struct, frozen=True):
    """Some settles of a rejected turn, which are retried together."""

    session_id: bytes
    settles: tuple[Settle, ...]
    original: Settle | None = None
    """The original settle, if this part holds its simplified copy."""
    tries: int = 0


class Bisection:
    """Finds the settle that made a turn fail, by retrying ever smaller parts."""

    def __init__(self) -> None:
        self._parts: deque[Part] = deque()
        self._postponed: list[tuple[int, Part]] = []
        self.unsaved: set[tuple[bytes, int]] = set()
        """The job id and claim number of each settle that was postponed, until the store has answered it."""

    def next(self, now: int) -> Part | None:
        """Return the next part to retry, or None if none is due."""
        if self._parts:
            return self._parts.popleft()
        if self._postponed and self._postponed[0][0] <= now:
            return self._postponed.pop(0)[1]
        return None

    def wake_at(self) -> int | None:
        """Return when the next postponed part is due, or None if there is none."""
        return self._postponed[0][0] if self._postponed else None

    def begin(self, session_id: bytes, settles: Sequence[Settle]) -> None:
        """Begin the search among the settles of a rejected turn.

        They are first retried together in a turn of their own, and are split only if that fails too.
        """
        if settles:
            self._parts.append(Part(session_id, tuple(settles)))

    def put_back(self, part: Part) -> None:
        """Make a part the next one to retry, because its turn got no reply."""
        self._parts.appendleft(part)

    def answered(self, part: Part) -> None:
        """Record that the store has accepted the turn of a part."""
        self.unsaved.difference_update((settle.job_id, settle.epoch) for settle in part.settles)

    def refused(self, part: Part, now: int, *, is_data_error: bool) -> Settle | None:
        """Plan the next attempt for a part that the store has rejected.

        A part with several settles is split into halves. A single settle is tried again, now or after a delay.

        If the store keeps rejecting the data of a single settle, a simplified copy replaces it, and this method returns
        the original. In all other cases it returns None.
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
            self.unsaved.add((culprit.job_id, culprit.epoch))
            return None
        self._parts.appendleft(Part(part.session_id, (_simplified(culprit),), original=culprit))
        return culprit


def _simplified(culprit: Settle) -> Settle:
    """Simplify a rejected settle, so that the store may accept it.

    The returned copy has no result, no traceback, and a short ASCII error. A successful job becomes a dead letter,
    because its result cannot be saved.
    """
    error = beginning(culprit.error, 500).encode("ascii", "replace").decode()
    error = error or "the store refused the result of this run"
    simplified = msgspec.structs.replace(culprit, result=None, error=error, stack="", hold=None)
    if culprit.to is not State.SUCCEEDED:
        return simplified
    counters = culprit.counters._replace(attempt=culprit.counters.attempt + 1)
    return msgspec.structs.replace(
        simplified, ended=Ended.FAILURE, to=State.DEAD, counters=counters, dead_reason=DeadReason.PERMANENT
    )
