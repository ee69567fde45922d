"""Redirect to a job's page when a search or a URL contains the job's full or shortened id."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from relet.formats.ids import ID_DIGITS, ShortId, id_text
from relet.operations.related_jobs import members_of
from relet.operations.short_ids import find_by_external_id, find_jobs
from relet.operations.visitor import Visitor
from relet.rules.monitoring.search import parse_search
from relet.runtime.clock import SECOND
from relet.web.pages.layout import Layout, may, redirect_with_flash
from relet.web.pages.page import ROOT, Page, PageRequest

TIME_LIMIT_US = 3 * SECOND


async def redirect_to_job(layout: Layout, page: Page, request: Request, visitor: Visitor) -> Response | None:
    """Return a redirect to the job that the request names, or None unless it names exactly one."""
    short = _named_id(page, request)
    text = _typed_text(page, request)
    if not text or not (may(visitor, "jobs.list") and may(visitor, "jobs.show")):
        return None

    def find(page_request: PageRequest) -> list[bytes]:
        clock = page_request.call.app.clock
        deadline = clock.steady() + TIME_LIMIT_US
        insights = page_request.call.store.insights
        if external := find_by_external_id(insights, text):
            return [job_id for job_id in external if id_text(job_id) != text]
        if text.isprintable() and (members := members_of(insights, text, 1)):  # Its timeline shows the others.
            return [job_id for job_id in members if id_text(job_id) != text and insights.job(job_id)]
        return find_jobs(page_request.call.store, short, lambda: clock.steady() < deadline) if short else []

    found = await layout.read(visitor, find)
    return redirect_with_flash(request, f"{ROOT}/jobs/{id_text(found[0])}") if len(found) == 1 else None


def _typed_text(page: Page, request: Request) -> str:
    if page.name == "job":
        return request.path_params["id"]
    return request.query_params.get("q", "").strip() if page.name == "jobs" else ""


def _named_id(page: Page, request: Request) -> ShortId | None:
    if page.name == "job":
        short = ShortId.parse(request.path_params["id"])
        return short if short and len(short.digits) < ID_DIGITS else None
    if page.name != "jobs":
        return None
    # Ignore all search terms except job ids, because users often paste an id without clearing the search bar.
    clauses = [clause for clause in parse_search(request.query_params.get("q", "")) if clause[0].job_id]
    terms = [term for clause in clauses for term in clause]
    return terms[0].job_id if len(terms) == 1 and not terms[0].excluded else None
