"""A large turn on two connections at once: one settles while the other claims.

One statement is one process of the server, and that process bounds how fast a worker drains a backlog. The two halves of a turn
touch different rows, and neither needs the other, unless a queue is limited.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future

from msgspec.structs import replace

from relet.errors import OutcomeUnknown, StoreError
from relet.job.settlement import Settle
from relet.runtime.clock import SECOND, Clock
from relet.store.port.records import Meanwhile, Want
from relet.store.postgres.link import PostgresLink
from relet.store.postgres.turn import Fused, fused

LARGE = 100
"""Settles, and claims that are wanted, from which a second statement and its commit pay."""

REST_US = 60 * SECOND
"""The second connection is closed when it was not needed for so long, and not tried for so long after it has failed."""


class Overlap:
    """Runs the turns of one store that need no transaction around their statement."""

    def __init__(self, link: PostgresLink, clock: Clock) -> None:
        self._first = link
        self._second = PostgresLink(link.address)
        self._clock = clock
        self._used_at = self._failed_at = -(2**62)

    def turn(
        self, session_id: bytes, settles: Sequence[Settle], want: Want | None, meanwhile: Meanwhile = None
    ) -> Fused:
        """Raises StoreError. After OutcomeUnknown either half may be written, or both."""
        large = want is not None and min(len(settles), want.limit) >= LARGE and not want.limited
        if not (large and self._connected()):
            if self._clock.steady() - self._used_at > REST_US:
                self.close()
            return _alone(self._first, session_id, settles, want, meanwhile)
        settled: Future[Fused] = Future()

        def settle() -> None:
            try:
                settled.set_result(_alone(self._second, session_id, settles, None, meanwhile))
            except Exception as error:  # noqa: BLE001  raised below, when the claim has been answered
                settled.set_exception(error)

        try:
            return replace(_alone(self._first, session_id, (), want, settle), missing=settled.result(0).missing)
        except Exception as error:
            self._failed_at = self._clock.steady()  # the repeat is one statement, whose error says what was written
            raise OutcomeUnknown(f"A part of the turn may have been written. {error}") from error

    def _connected(self) -> bool:
        """Whether the second connection can be used now. A server that has none to spare costs speed only."""
        now = self._clock.steady()
        if self._first.lasts or now - self._failed_at < REST_US:
            return False
        self._second.cipher, self._used_at = self._first.cipher, now
        try:
            self._second.ready(writes=True)
        except StoreError:
            self._failed_at = now
            return False
        return True

    def close(self) -> None:
        """Close the second connection; the next large turn opens it again."""
        self._second.close()


def _alone(
    link: PostgresLink, session_id: bytes, settles: Sequence[Settle], want: Want | None, meanwhile: Meanwhile = None
) -> Fused:
    with link.alone() as tx:
        tx.wire.meanwhile = meanwhile
        try:
            return fused(tx, link.address.schema, session_id, settles, want)
        finally:
            tx.wire.meanwhile = None
