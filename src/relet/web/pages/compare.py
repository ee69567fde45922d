"""The page that compares a failed job with the last successful job of its task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

from relet.operations.jobs import ShownJob
from relet.records.formatting import to_epoch_us
from relet.records.record import compact, to_output
from relet.web.filters import between
from relet.web.pages.page import Page, PageData, PageRequest


def load_page(request: PageRequest) -> PageData:
    """Load the comparison of a job with a successful job of the same task.

    The last successful job enqueued before this one is used. If there is none, the newest successful job is used.
    """
    bad: ShownJob = request.read("jobs.show", id=request.path_params["id"])
    if not request.may("jobs.list"):
        return {"bad": bad, "good": None, "rows": []}
    filters = {"task": bad.job.task, "state": "succeeded", "limit": 1}
    successes = (
        request.read("jobs.list", **filters, before=str(bad.job.id)).jobs or request.read("jobs.list", **filters).jobs
    )
    if not successes:
        return {"bad": bad, "good": None, "rows": []}
    good: ShownJob = request.read("jobs.show", id=str(successes[0].id))
    left = _compared_fields(request, bad)
    right = _compared_fields(request, good)
    rows = [(name, left.get(name), right.get(name)) for name in {**left, **right}]
    return {
        "bad": bad,
        "good": good,
        "rows": sorted((row for row in rows if any(row[1:])), key=lambda row: row[0][0].isupper()),
    }


def _compared_fields(request: PageRequest, details: ShownJob) -> dict[str, str]:
    job = to_output(details.job)
    last = details.attempts[-1] if details.attempts else None
    releases = [
        name for name, at in request.call.store.insights.releases(0) if last and at <= to_epoch_us(last.started_at)
    ]
    return {
        **dict(_leaves("args", job["args"])),
        **dict(_leaves("tags", job["tags"]) if job["tags"] else ()),
        "Queue": job["queue"],
        "Worker": (last and last.worker) or "",
        "Newest release": releases[-1] if releases else "",
        "Attempts": str(job["claims"]),
        "Duration": between(last.started_at, last.ended_at) if last else "",
        "Error": job["error"] or "",
        "Result": "" if job["result"] is None else compact(job["result"]),
    }


def _leaves(path: str, value: Any) -> Iterator[tuple[str, str]]:
    """Flatten nested dicts to (dotted path, value) pairs. Values are formatted as JSON, so that 1 and "1" differ."""
    if isinstance(value, dict) and value:
        for name, inner in cast("dict[str, Any]", value).items():
            yield from _leaves(f"{path}.{name}", inner)
    else:
        yield path, compact([value])[1:-1]


PAGES = (Page("compare", "/jobs/{id}/compare", "Compare", "jobs.show", load_page, parent="jobs", is_live=False),)
