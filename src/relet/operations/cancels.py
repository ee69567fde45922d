"""Cancel jobs with or without undoing their flows, and count the flows that a cancellation can undo."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache

from msgspec.structs import astuple

from relet.formats.duration import to_us
from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.state import State
from relet.operations import bulk
from relet.operations.bulk import Changes, Part
from relet.operations.matching import PENDING_STATES, is_undo
from relet.operations.operation import Invocation
from relet.operations.selection import ManyJobs, SelectedJob, StateRule, select_jobs
from relet.records.formatting import plural
from relet.records.jobs import Change
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

CANCEL = StateRule(
    [*PENDING_STATES, State.RUNNING], "cancelled", "it has ended: {}", {State.RUNNING: "asked to cancel"}
)
MAX_FAMILY_JOBS = 1_000
"""The most jobs that `keep_steps` cancels in one transaction, unless they all belong to one selected job's family."""


class Cancellation(Change, frozen=True):
    """The result of cancelling one job."""

    flows_to_undo: int = 0
    """The number of flows whose finished steps this can undo."""
    also_cancelled: int = 0
    """With `keep_steps`, the number of other jobs that were cancelled, because they belong to the same flows."""


class Cancellations(Changes, frozen=True):
    """The result of cancelling many jobs. With `keep_steps`, the counts include the other jobs of their flows."""

    flows_to_undo: int = 0
    """The number of flows whose finished steps this can undo."""


class UndoCount:
    """Counts the flows that cancelling some jobs can undo. Add the jobs before they are cancelled."""

    def __init__(self) -> None:
        self._flows = set[bytes]()
        self._relatives = set[bytes]()

    def add(self, store: Store, job_ids: Iterable[bytes]) -> None:
        # Without this, a flow with many child jobs would be read again for each page of them.
        if new := set(job_ids) - self._relatives:
            family = store.insights.family(new)
            self._flows |= family.flows_to_undo
            self._relatives |= family.jobs.keys() - new

    @property
    def total(self) -> int:
        return len(self._flows)


def may_be_in_flow(row: JobRow) -> bool:
    """Return whether a job is a child job, or has been claimed and so may be a flow with steps."""
    return row.epoch > 0 or options_of(row.options).flow is not None


def count_flows_to_undo(store: Store, job_id: bytes) -> int:
    """Return the number of flows that cancelling this job can undo."""
    return len(store.insights.family([job_id], only_flows=True).flows_to_undo)


def undo_warning(flows: int, *, is_done: bool = False, is_partial: bool = False) -> str:
    """Return the warning that a cancellation can undo this many flows, or "" if there are none."""
    if not flows:
        return ""
    count = f"{'at least ' if is_partial else ''}{plural(flows, 'flow')}"
    warning = f"This cancellation can undo the finished steps of {count}."
    return warning if is_done else f"{warning} To keep them, use: relet jobs cancel --keep-steps"


class Canceller:
    """Cancels the jobs of one request, batch by batch."""

    def __init__(self, call: Invocation, reason: str, grace: str | float | None, *, keep_steps: bool) -> None:
        self._call = call
        self._reason = reason or ("cancelled with keep_steps" if keep_steps else "")
        self._grace_us = call.app.settings.cancel_grace_us if grace is None else to_us(grace, name="grace")
        self._keep_steps = keep_steps
        self._reported = set[bytes]()
        """With `keep_steps`, the jobs of earlier batches and their families."""
        self._undo_count = UndoCount()

    def cancel(self, job_ids: Sequence[bytes]) -> Mapping[bytes, State | None]:
        """Cancel these jobs, and return the previous state of each, in order. `keep_steps` adds their families."""
        store = self._call.store
        if self._keep_steps:
            return store.cancel_keeping_steps(job_ids, self._reason, self._call.by, self._grace_us)
        states = store.cancel_many(job_ids, self._reason, self._call.by, self._grace_us)
        return {job_id: states[job_id] for job_id in job_ids}

    def cancel_selected(self, params: ManyJobs) -> Cancellations:
        """Cancel or count the jobs that `params` selects."""
        parts = select_jobs(self._call, params, CANCEL)
        if params.ids is None and not params.task:
            parts = self._sparing_undos(parts)
        changes = bulk.apply_in_batches(
            self._call, parts, self._cancel_batch, CANCEL.preview, dry_run=params.dry_run, preview_batch=self._preview
        )
        return Cancellations(*astuple(changes), flows_to_undo=self._undo_count.total)

    def _sparing_undos(self, parts: Iterable[Part[SelectedJob]]) -> Iterator[Part[SelectedJob]]:
        """Leave out undo jobs. With `keep_steps`, also leave out their child jobs, so that a due undo can finish."""

        @cache
        def is_undo_job(flow_id: str) -> bool:
            flow = self._call.store.insights.flow(bytes.fromhex(flow_id))
            return flow is not None and flow.undoes is not None

        def is_spared(job: SelectedJob) -> bool:
            parent = options_of(job.row.options).flow if self._keep_steps and job.row else None
            return is_undo(self._call.store.insights, job.row) or (parent is not None and is_undo_job(parent))

        return (Part([job for job in part.items if not is_spared(job)], part.cursor) for part in parts)

    def _cancel_batch(self, batch: list[SelectedJob]) -> Iterator[Change]:
        job_ids = [job.id for job in batch if job.id not in self._reported]
        may_split = self._keep_steps and len(job_ids) > 1
        if may_split and len(self._call.store.insights.family(job_ids).jobs) > MAX_FAMILY_JOBS:
            yield from self._cancel_batch(batch[: len(batch) // 2])
            yield from self._cancel_batch(batch[len(batch) // 2 :])
        elif job_ids:
            self._count_undos(batch)
            states = self.cancel(job_ids)
            yield from self._unreported({job_id: CANCEL.result(job_id, state) for job_id, state in states.items()})

    def _preview(self, batch: list[SelectedJob]) -> list[Change]:
        previews = {job.id: CANCEL.preview(job) for job in batch if job.id not in self._reported}
        if self._keep_steps:
            family = self._call.store.insights.family(previews).jobs
            previews |= {job_id: bulk.refused(id_text(job_id), "", family[job_id]) for job_id in sorted(family)}
        self._count_undos(batch)
        return self._unreported(previews)

    def _count_undos(self, batch: list[SelectedJob]) -> None:
        if not self._keep_steps:
            self._undo_count.add(self._call.store, (job.id for job in batch if job.row and may_be_in_flow(job.row)))

    def _unreported(self, results: Mapping[bytes, Change]) -> list[Change]:
        new = [result for job_id, result in results.items() if job_id not in self._reported]
        if self._keep_steps:
            self._reported.update(results)
        return new
