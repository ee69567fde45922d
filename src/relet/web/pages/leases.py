"""The status of running jobs' leases. Pages show it in words, because a bar would look like the job's progress."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict
from uuid import UUID

from relet.records.formatting import to_epoch_us
from relet.records.jobs import JobInfo
from relet.records.workers import LeaseInfo, WorkerInfo
from relet.runtime.clock import SECOND
from relet.web.pages.job_notes import job_notes
from relet.web.pages.page import PageData, PageRequest

MISSED_BELOW = 0.5
"""If less than this fraction of a lease is left, the dashboard shows that the worker has missed a renewal.

A healthy worker renews its lease while at least two thirds of it are left.
"""


class LeaseStatus(TypedDict):
    """The status of one running job's lease."""

    lease: LeaseInfo
    renewed_seconds: float
    """The time since the last renewal."""
    left_seconds: float
    """The time until another worker may take over the job."""
    missed: bool
    """Whether a renewal is overdue or the lease has lapsed."""


def lease_statuses(leases: Sequence[LeaseInfo], workers: Sequence[WorkerInfo], now: int) -> list[LeaseStatus]:
    """Return the status of each lease at `now`."""
    lengths: dict[UUID | None, float] = {worker.id: worker.lease_seconds for worker in workers}
    return [_status(lease, lengths.get(lease.session, 0.0), now) for lease in leases]


def _status(lease: LeaseInfo, length: float, now: int) -> LeaseStatus:
    """Return the status of one lease. `length` is its full duration in seconds, or 0 if its worker is gone."""
    left = 0.0 if lease.expired else max(0.0, (to_epoch_us(lease.locked_until) - now) / SECOND)
    missed = not length or left / length < MISSED_BELOW
    return LeaseStatus(lease=lease, renewed_seconds=max(0.0, length - left), left_seconds=left, missed=missed)


def leased_jobs(request: PageRequest, leases: Sequence[LeaseInfo]) -> PageData:
    """Load the leased jobs by id, so that the page can show their arguments."""
    rows = (request.call.store.insights.job(lease.job_id.bytes) for lease in leases if request.may("jobs.list"))
    jobs = [JobInfo.of(row) for row in rows if row]
    return {"running": {str(job.id): job for job in jobs}, "notes": job_notes(request, jobs)}
