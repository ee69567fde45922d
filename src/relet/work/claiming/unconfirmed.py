"""Recover from a lost reply to a request for jobs. The store may have assigned jobs that the worker does not know of.

The worker keeps capacity free for those jobs until it has asked the store which jobs it owns. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from relet.job.job import ClaimKey
from relet.runtime.clock import MS
from relet.work.claiming.actions import FetchClaims, ListClaims

RECHECK_DELAY_US = 200 * MS


class UnconfirmedClaims:
    """Keeps capacity free after a request for jobs got no reply, because the store may have assigned the jobs."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.count = 0
        self._checks_left = 0
        self.check_at: int | None = None
        """When to ask the store which jobs this worker owns, or None if no such check is pending."""
        self._missing: tuple[bytes, ...] = ()

    def reset(self) -> None:
        """Stop looking for jobs from lost replies. The worker's lease has ended, so it no longer owns any jobs."""
        self.count = 0
        self.check_at = None
        self._missing = ()

    def reserve(self, claims: int, now: int) -> None:
        """Keep capacity free for `claims` jobs, because a request for that many got no reply and may have succeeded."""
        self.count = min(self.count + claims, self._slots)
        self._checks_left = 2
        self.check_at = now

    def next(self, session_id: bytes, now: int) -> ListClaims | FetchClaims | None:
        """Return the next store call for recovering from a lost reply to a request for jobs, or None if none is due.

        The worker first lists the jobs that the store has assigned to it, and then loads the ones that it did not know
        of.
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
        """Detect jobs that the store has assigned to this worker without the worker knowing.

        `held` is the store's list of this worker's jobs, and `known` is the worker's own list. `exact` means that no
        request for jobs was in flight while the store made its list.

        With an exact list, an unknown job proves that a reply was lost, so the job is loaded next. With any other list,
        the reply may still be on its way, so an exact check is scheduled.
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
        """Stop keeping capacity free for `claims` jobs from a lost reply. They were found, and now count as normal
        jobs.
        """
        self.count = max(0, self.count - claims)
