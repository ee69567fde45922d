"""The dashboard's routes."""

from __future__ import annotations

from functools import partial
from urllib.parse import urlencode

from starlette.datastructures import FormData
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from relet.errors import UsageError
from relet.formats.cron import zone_of
from relet.operations.visitor import Visitor
from relet.web import assets
from relet.web.auth import Auth
from relet.web.pages import (
    api,
    audit,
    batches,
    bulk,
    compare,
    costs,
    customers,
    dead,
    exports,
    flows,
    health,
    job,
    jobs,
    limits,
    lines,
    nodes,
    overview,
    palette,
    queues,
    routines,
    tasks,
    webhooks,
    workers,
)
from relet.web.pages.forms import FormHandler
from relet.web.pages.job import redirect_to_job
from relet.web.pages.jobs import serve_completions
from relet.web.pages.layout import Layout, redirect_with_flash, safe_path
from relet.web.pages.live import LiveUpdates
from relet.web.pages.page import ROOT, Page
from relet.web.paths import cookie_path
from relet.web.probes import Probes
from relet.web.problem import HttpProblem, problem_of
from relet.web.render import DENSITIES, DENSITY_COOKIE, THEME_COOKIE, THEMES, ZONE_COOKIE, Refusal
from relet.web.request_pool import RequestPool

PREFERENCE_COOKIE_S = 365 * 24 * 60 * 60
ALL_PAGES: tuple[Page, ...] = (
    *overview.PAGES,
    *jobs.PAGES,
    *job.PAGES,
    *flows.PAGES,
    *compare.PAGES,
    *tasks.PAGES,
    *customers.PAGES,
    *batches.PAGES,
    *lines.PAGES,
    *queues.PAGES,
    *workers.PAGES,
    *routines.PAGES,
    *dead.PAGES,
    *bulk.PAGES,
    *limits.PAGES,
    *health.PAGES,
    *nodes.PAGES,
    *webhooks.PAGES,
    *costs.PAGES,
    *audit.PAGES,
    *api.PAGES,
)
"""All pages. The pages that have a keyboard shortcut appear in the navigation, in this order."""


def routes(pool: RequestPool, auth: Auth, probes: Probes) -> list[Route]:
    """Return the routes for the pages, their forms, live updates, exports and static files."""
    layout = Layout(pool, auth, ALL_PAGES)

    async def root(request: Request) -> Response:
        return RedirectResponse(request.scope.get("root_path", "") + ROOT, 302)

    async def not_found(request: Request, _visitor: Visitor) -> Response:
        raise HttpProblem("not-found", 404, f"The page {request.url.path} does not exist.")

    return [
        Route("/", root),
        Route(f"{ROOT}/", root),
        Route(f"{ROOT}/static/{{name}}", assets.serve),
        Route(f"{ROOT}/places", layout.handler(partial(palette.serve_entries, layout))),
        Route(f"{ROOT}/completions", layout.handler(partial(serve_completions, layout))),
        Route(f"{ROOT}/looks", partial(save_preferences, layout), methods=["POST"]),
        Route(f"{ROOT}/events", LiveUpdates(layout, probes).answer),
        Route(f"{ROOT}/do/{{name}}", layout.handler(FormHandler(layout).answer), methods=["POST"]),
        *(Route(f"{ROOT}{path}", layout.handler(partial(job.serve_text, layout, text))) for path, text in job.TEXTS),
        Route(f"{ROOT}/dead/export", layout.handler(partial(exports.export_dead_letters, layout))),
        Route(f"{ROOT}/export/{{name}}.csv", layout.handler(partial(exports.export_csv, layout))),
        *(Route(ROOT + page.path, layout.handler(partial(_show_page, layout, page))) for page in ALL_PAGES),
        Route(f"{ROOT}/{{rest:path}}", layout.handler(not_found)),
    ]


async def _show_page(layout: Layout, page: Page, request: Request, visitor: Visitor) -> Response:
    try:
        return await redirect_to_job(layout, page, request, visitor) or await layout.show(request, visitor, page)
    except UsageError as error:
        problem = problem_of(error)
        if problem is None or request.path_params or not request.query_params:
            raise
        # A filter is invalid, so show the unfiltered page with the error in its filter form.
        kept = urlencode({name: value for name, value in request.query_params.items() if name in ("view", "cause")})
        refusal = Refusal("filter", FormData(request.query_params), error)
        address = f"{ROOT}{page.path}?{kept}"
        if response := await layout.render_refusal(request, visitor, address, refusal, problem.status):
            return response
        raise


async def save_preferences(layout: Layout, request: Request) -> Response:
    """Save the browser's theme, density or time zone in cookies. Nothing on the server changes."""
    form = await request.form()
    response = redirect_with_flash(request, str(form.get("back", ROOT)))
    for name, cookie, allowed in (("theme", THEME_COOKIE, THEMES), ("density", DENSITY_COOKIE, DENSITIES)):
        if name in form:
            value = str(form[name]) if form[name] in allowed else ""
            response.set_cookie(cookie, value, path=cookie_path(request), samesite="lax", max_age=PREFERENCE_COOKIE_S)
    if "zone" in form:
        try:
            zone_of(zone := str(form["zone"]).strip())
        except UsageError as error:
            return await layout.handler(partial(_show_zone_error, layout, error))(request)
        response.set_cookie(ZONE_COOKIE, zone, path=cookie_path(request), samesite="lax", max_age=PREFERENCE_COOKIE_S)
    return response


async def _show_zone_error(layout: Layout, error: UsageError, request: Request, visitor: Visitor) -> Response:
    """Show the page again with an error message in its time zone form."""
    form = await request.form()
    back = safe_path(str(form.get("back", ROOT)))
    if response := await layout.render_refusal(request, visitor, back, Refusal("looks", form, error)):
        return response
    raise error
