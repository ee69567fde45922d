"""The pages that list bulk actions, and show one action's progress, its jobs and its Undo button."""

from __future__ import annotations

from relet.operations.bulk_actions import BulkJobPage
from relet.records.admin import BulkAction
from relet.records.record import to_output
from relet.store.port.page import MAX_PAGE_SIZE
from relet.web.pages.job_notes import job_notes
from relet.web.pages.page import Page, PageData, PageRequest
from relet.web.pages.query_bar import PageQuery
from relet.web.pages.results import past_tense

NEWEST = 20


def _action_summary(action: BulkAction) -> PageData:
    query = to_output(action)["query"]
    matching = (
        "selected by hand" if "ids" in query else str(PageQuery.of(query).with_field("until", None)) or "all jobs"
    )
    return {"action": action, "past": past_tense(action.verb), "matching": matching}


def _load_actions(request: PageRequest) -> PageData:
    limit = MAX_PAGE_SIZE if request.param("older") else NEWEST
    actions = request.read("bulk.list", limit=limit).actions
    return {"actions": list(map(_action_summary, actions)), "older": len(actions) == limit == NEWEST}


def load_detail_page(request: PageRequest) -> PageData:
    action: BulkAction = request.read("bulk.show", id=request.path_params["id"])
    counts = {
        "undone": action.undone,
        "done": action.done - action.undone - action.kept,
        "kept": action.kept,
        "skipped": action.skipped,
        "pending": action.selected - action.done - action.skipped,
    }
    outcome = request.param("outcome") or next((name for name, count in counts.items() if count), "done")
    page = BulkJobPage(jobs=[], next=None)
    if request.may("bulk.jobs"):
        page = request.read("bulk.jobs", id=request.path_params["id"], outcome=outcome, after=request.param("after"))
    notes = job_notes(request, [item.job for item in page.jobs if item.job])
    listing = {"items": page.jobs, "notes": notes, "next": page.next}
    return {**_action_summary(action), "counts": counts, "outcome": outcome, **listing}


PAGES = (
    Page("bulk", "/bulk", "Bulk actions", "bulk.list", panels={"list": _load_actions}, key="x", group="Work"),
    Page("action", "/bulk/{id}", "Bulk action", "bulk.show", load_detail_page, parent="bulk"),
)
