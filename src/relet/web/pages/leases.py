"""The progress bar that shows how much of a lease is left. It empties as time passes and refills with each renewal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict
from uuid import UUID

from relet.formats.ids import id_text
from relet.records.formatting import to_epoch_us
from relet.records.jobs import JobInfo
from relet.records.workers import LeaseInfo, WorkerInfo
from relet.runtime.clock import SECOND
from relet.web.pages.page import PageRequest

MISSED_BELOW = 0.5
"""If less than this fraction of a lease is left, the dashboard shows that the worker has missed a renewal.

A healthy worker renews its lease while at least two thirds of it are left.
"""


class LeaseBar(TypedDict):
    """The progress bar of one running job's lease."""

    lease: LeaseInfo
    percent: int
    """The remaining part of the lease, in percent."""
    seconds: float
    missed: bool
    """Whether a renewal is overdue or the lease has lapsed."""


def lease_bars(leases: Sequence[LeaseInfo], workers: Sequence[WorkerInfo], now: int) -> list[LeaseBar]:
    """Return a progress bar for each lease, which shows how much of the lease is left at `now`."""
    lengths: dict[UUID | None, float] = {worker.id: worker.lease_seconds for worker in workers}
    return [lease_bar(lease, lengths.get(lease.session, 0.0), now) for lease in leases]


def lease_bar(lease: LeaseInfo, length: float, now: int) -> LeaseBar:
    """Return the bar for one lease. `length` is the lease's full duration in seconds, or 0 if its worker is gone."""
    left = 0.0 if lease.expired else max(0.0, (to_epoch_us(lease.locked_until) - now) / SECOND)
    fraction = min(1.0, left / length) if length else 0.0
    return LeaseBar(lease=lease, percent=round(100 * fraction), seconds=left, missed=fraction < MISSED_BELOW)


def leased_jobs(request: PageRequest, leases: Sequence[LeaseInfo]) -> dict[str, JobInfo]:
    """Return the leased jobs by id, so that the page can show their arguments."""
    rows = (request.call.store.insights.job(lease.job_id.bytes) for lease in leases if request.may("jobs.list"))
    return {id_text(row.id): JobInfo.of(row) for row in rows if row}
