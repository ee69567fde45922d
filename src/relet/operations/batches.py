"""Operations that list batches and show their progress."""

from __future__ import annotations

from typing import Literal
from uuid import UUID

from relet.errors import NotFound
from relet.formats.ids import as_uuid, id_or_none
from relet.operations.operation import Id, Input, Invocation, Name, PageSize, query
from relet.records.jobs import BatchInfo, BondInfo
from relet.records.record import Record


class ListBatches(Input):
    """Filters and paging for the list of batches."""

    label: Name | None = None
    open: bool = False
    """List only batches that have not finished."""
    before: Id | None = None
    limit: PageSize = 50


class BatchPage(Record, frozen=True):
    """A page of batches, newest first."""

    batches: list[BatchInfo]
    next: UUID | None


@query("batches.list", "/batches")
def ls(call: Invocation, params: ListBatches) -> BatchPage:
    """List batches, newest first."""
    rows = call.store.insights.batches(params.label or "", params.open, id_or_none(params.before), params.limit)
    batches = [BatchInfo.of(row) for row in rows]
    return BatchPage(batches, batches[-1].id if len(batches) == params.limit else None)


class OneBatch(Input):
    """The id of one batch."""

    id: Id


class ShownBatch(Record, frozen=True):
    """A batch and the callback jobs that run after it."""

    batch: BatchInfo
    callbacks: list[BondInfo]


@query("batches.show", "/batches/{id}")
def show(call: Invocation, params: OneBatch) -> ShownBatch:
    """Show the progress of a batch."""
    batch_id = as_uuid(params.id, "batch").bytes
    row = call.store.insights.batch(batch_id)
    if row is None:
        raise NotFound(f"There is no batch {params.id}. If it finished long ago, it may have been deleted.")
    callbacks = [BondInfo.of(edge, parent=False) for edge in call.store.insights.children(batch_id)]
    return ShownBatch(BatchInfo.of(row), callbacks)


class Members(OneBatch):
    """A state filter and paging for the jobs of a batch."""

    state: Literal["open", "dead", "succeeded", "cancelled"] | None = None
    after: Id | None = None
    limit: PageSize = 50


class MemberPage(Record, frozen=True):
    """A page of the ids of a batch's jobs, oldest first."""

    jobs: list[UUID]
    next: UUID | None


@query("batches.members", "/batches/{id}/members")
def members(call: Invocation, params: Members) -> MemberPage:
    """List the jobs of a batch."""
    batch_id = as_uuid(params.id, "batch").bytes
    rows = call.store.insights.members(batch_id, params.state or "", id_or_none(params.after), params.limit)
    job_ids = [UUID(bytes=row) for row in rows]
    return MemberPage(job_ids, job_ids[-1] if len(job_ids) == params.limit else None)
