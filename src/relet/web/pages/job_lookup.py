"""Redirect to a job's page when a search or a URL contains the job's full or shortened id."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from relet.formats.ids import ID_DIGITS, ShortId, id_text
from relet.operations.short_ids import find_jobs
from relet.operations.visitor import Visitor
from relet.rules.monitoring.search import parse_search
from relet.runtime.clock import SECOND
from relet.web.pages.layout import Layout, may, redirect_with_flash
from relet.web.pages.page import ROOT, Page, PageRequest

TIME_LIMIT_US = 3 * SECOND


async def redirect_to_job(layout: Layout, page: Page, request: Request, visitor: Visitor) -> Response | None:
    """Return a redirect to the job that the request names, or None unless it names exactly one."""
    short = _named_id(page, request)
    if short is None or not (may(visitor, "jobs.list") and may(visitor, "jobs.show")):
        return None

    def find(page_request: PageRequest) -> list[bytes]:
        clock = page_request.call.app.clock
        deadline = clock.steady() + TIME_LIMIT_US
        return find_jobs(page_request.call.store.insights, short, lambda: clock.steady() < deadline)

    found = await layout.read(visitor, find)
    return redirect_with_flash(request, f"{ROOT}/jobs/{id_text(found[0])}") if len(found) == 1 else None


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
