"""Recover jobs that the store may have assigned to this worker in a reply that was lost.

Their worker slots stay reserved until the worker has asked the store which jobs it owns. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from relet.job.job import ClaimKey
from relet.runtime.clock import MS
from relet.work.claiming.actions import FetchClaims, ListClaims

RECHECK_DELAY_US = 200 * MS


class UnconfirmedClaims:
    """Reserves worker slots for jobs that the store may have assigned to this worker in a reply that was lost."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.count = 0
        self._checks_left = 0
        self.check_at: int | None = None
        """When to ask the store which jobs this worker owns, or None if no such check is pending."""
        self._missing: tuple[bytes, ...] = ()

    def reset(self) -> None:
        """Release all reserved slots, because the worker's session has ended and no longer owns any jobs."""
        self.count = 0
        self.check_at = None
        self._missing = ()

    def reserve(self, claims: int, now: int) -> None:
        """Reserve `claims` worker slots, because a request for that many jobs got no reply and may have succeeded."""
        self.count = min(self.count + claims, self._slots)
        self._checks_left = 2
        self.check_at = now

    def next(self, session_id: bytes, now: int) -> ListClaims | FetchClaims | None:
        """Return the next store call needed to find jobs that were claimed by a request whose reply was lost.

        Return None if no call is due.
        """
        if self.check_at is not None and self.check_at <= now:
            self.check_at = None
            return ListClaims(session_id)
        if self._missing:
            missing, self._missing = self._missing, ()
            return FetchClaims(session_id, missing)
        return None

    def check_failed(self, now: int) -> None:
        """Schedule another attempt to ask the store which jobs this worker owns, because the last one failed."""
        if self._checks_left:
            self.check_at = now

    def compare(self, held: Iterable[ClaimKey], known: Collection[ClaimKey], now: int, *, exact: bool) -> None:
        """Look for jobs that the store has assigned to this worker (`held`) without the worker knowing.

        `exact` means that no request for jobs was in flight when `held` was read. An unknown job then proves that a
        reply was lost, and the job is loaded next. Otherwise the reply may still arrive, so an exact check is
        scheduled.
        """
        unknown = {key for key in held if key not in known}
        if not exact:
            self.check_at = now if unknown else self.check_at
            return
        self._missing = tuple(sorted(job_id for job_id, _ in unknown))
        if self._checks_left:
            self._checks_left -= 1
            self.check_at = now + RECHECK_DELAY_US if self._checks_left else None
            self.count = self.count if self._checks_left else 0

    def confirm(self, claims: int) -> None:
        """Release `claims` reserved slots, because the jobs from a lost reply were found and now use regular slots."""
        self.count = max(0, self.count - claims)
