"""The pages that list batches with their progress, and show the jobs of one batch."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import asdict

from relet.operations.batches import BatchPage, MemberPage, ShownBatch
from relet.records.jobs import BatchInfo, JobInfo
from relet.web.pages.job_notes import job_notes
from relet.web.pages.page import Page, PageData, PageRequest, in_range, with_range
from relet.web.pages.timeline import job_row, timeline

PAGE_SIZE = 50
MEMBERS_PER_PAGE = 30
STATES = ("open", "dead", "cancelled", "succeeded")


class BarPart(NamedTuple):
    """One segment of a batch's progress bar, for the jobs in one state."""

    state: str
    x: float
    width: float


def load_page(request: PageRequest) -> PageData:
    """Return the active filters, for the page's links."""
    return {"filters": with_range(request, _filters(request))}


def _filters(request: PageRequest) -> dict[str, str]:
    return {name: request.query[name] for name in ("open", "label", "before") if request.param(name)}


def _load_batches(request: PageRequest) -> PageData:
    page: BatchPage = in_range(
        request, request.read("batches.list", **_filters(request), limit=PAGE_SIZE), "batches", "created_at"
    )
    return {"batches": [(batch, progress_segments(batch)) for batch in page.batches], "next": page.next}


def progress_segments(batch: BatchInfo) -> list[BarPart]:
    """Return the progress bar segments for a batch's finished jobs. The rest of the bar represents unfinished jobs."""
    segments: list[BarPart] = []
    x = 0.0
    for state, count in (
        ("succeeded", batch.succeeded),
        ("cancelled", batch.cancelled),
        ("dead", batch.dead),
    ):
        width = 100 * count / batch.total if batch.total else 0.0
        segments.append(BarPart(state, round(x, 2), round(width, 2)))
        x += width
    return [part for part in segments if part.width]


def load_detail_page(request: PageRequest) -> PageData:
    details: ShownBatch = request.read("batches.show", id=request.path_params["id"])
    return {
        **asdict(details),
        "parts": progress_segments(details.batch),
        "state": _selected_state(request),
        "states": STATES,
    }


def _selected_state(request: PageRequest) -> str:
    state = request.query.get("state", "")
    return state if state in STATES else ""


def _load_members(request: PageRequest) -> PageData:
    filters = {"state": _selected_state(request), "after": request.param("after")}
    params = {name: value for name, value in filters.items() if value}
    page: MemberPage = request.read("batches.members", id=request.path_params["id"], **params, limit=MEMBERS_PER_PAGE)
    insights = request.call.store.insights
    rows = [row for job_id in page.jobs if request.may("jobs.list") and (row := insights.job(job_id.bytes))]
    members_timeline = timeline([job_row(insights, row) for row in rows], request.call.store.now())
    jobs = list(map(JobInfo.of, rows))
    return {"jobs": jobs, "notes": job_notes(request, jobs), "timeline": members_timeline, "next": page.next}


PAGES = (
    Page(
        "batches",
        "/batches",
        "Batches",
        "batches.list",
        load_page,
        panels={"list": _load_batches},
        key="b",
        group="Work",
    ),
    Page(
        "batch",
        "/batches/{id}",
        "Batch",
        "batches.show",
        load_detail_page,
        panels={"rows": _load_members},
        parent="batches",
    ),
)
