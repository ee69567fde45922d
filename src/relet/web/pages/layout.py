"""The layout that all dashboard pages share: sign-in checks, navigation, flash messages and error pages."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qsl, quote, unquote

import msgspec
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import compile_path

from relet.errors import ReletError
from relet.formats.moment import time_text
from relet.formats.redact import redact
from relet.operations.operation import Invocation
from relet.operations.perform import check_permission
from relet.operations.registry import BY_NAME
from relet.operations.visitor import Visitor
from relet.store.node_status import stale_read_reason
from relet.store.port.rows import DeadFilter
from relet.store.port.store import Store
from relet.web.auth import COOKIE, Auth
from relet.web.filters import CAP, store_name
from relet.web.login import redirect_to_sign_in
from relet.web.pages.page import GROUPS, ROOT, Page, PageData, PageRequest
from relet.web.pages.results import UndoForm, is_undo_operation
from relet.web.paths import cookie_path, decode_path_params
from relet.web.perform import advance_bulk
from relet.web.problem import HttpProblem, problem_of
from relet.web.render import Refusal, display_preferences, render_response, zone_name
from relet.web.request_pool import RequestPool

FLASH_COOKIE = "relet_flash"
MAX_FLASH_CHARS = 600
MAX_FLASH_COOKIE_BYTES = 3_500
"""The maximum size of the flash message cookie. It stays safely below the size at which browsers drop a cookie."""

ERROR_TITLES = {403: "Not allowed", 404: "Not found", 409: "Not possible now", 503: "Not available now"}
T = TypeVar("T")

_NONE: Mapping[str, str] = {}

View = Callable[[Request, Visitor], Awaitable[Response]]


class CachedPage(PageData):
    """A page's cached data, with the HTML that was last rendered from it. An identical request reuses the HTML."""

    render_key: tuple[object, ...] = ()
    """The user, URL and display preferences for which `html` was rendered."""
    html: bytes = b""


class Layout:
    """Loads and renders dashboard pages for users who are allowed to see them."""

    def __init__(self, pool: RequestPool, auth: Auth, pages: Sequence[Page]) -> None:
        self.pool = pool
        self.auth = auth
        self._pages = [(compile_path(page.path or "/")[0], page) for page in pages]
        self._unused: frozenset[str] = frozenset()
        """The result of `unused_pages`, cached so that the menu can be drawn without reading the store."""
        self._navigation = [entry for group in GROUPS for entry in pages if entry.key and entry.group == group]

    def find_page(self, address: str) -> tuple[Page, Mapping[str, str], Mapping[str, str]]:
        """Return the page at an address, with its path parameters and its query. Raises HttpProblem."""
        path, _, query = address.partition("#")[0].partition("?")
        for pattern, page in self._pages:
            if match := pattern.match(path.removeprefix(ROOT) or "/"):
                return page, decode_path_params(match.groupdict()), dict(parse_qsl(query))
        raise HttpProblem("not-found", 404, "There is no page at this address.")

    async def render_refusal(
        self, request: Request, visitor: Visitor, address: str, refusal: Refusal, status: int = 400
    ) -> Response | None:
        """Render the page at `address` with a refused form. Return None if the page does not have that form.

        The page gets no live updates, because an update would remove the user's input and the error.
        """
        page, path_params, query = self.find_page(address)
        data = await self.load_data(visitor, page, path_params, {**query, "zone": zone_name(request)})
        variables = {"title": page.title, "section": page.section, "live": False, "here": address, "query": query}
        response = self.render(request, visitor, page.template, status, refusal=refusal, **variables, **data)
        return response if refusal.is_shown else None

    def handler(self, view: View) -> Callable[[Request], Awaitable[Response]]:
        """Wrap a view so that it requires sign-in and shows errors as HTML pages."""

        async def handle(request: Request) -> Response:
            visitor = None
            try:
                visitor = await self.auth.visitor(request)
                return (
                    redirect_to_sign_in(request, await _return_path(request))
                    if visitor is None
                    else await view(request, visitor)
                )
            except (HttpProblem, ReletError) as error:
                problem = problem_of(error)
                assert problem is not None, "problem_of converts every ReletError and HttpProblem"
                return (
                    error_page(request, problem)
                    if visitor is None
                    else await self._render_error(request, visitor, problem)
                )

        return handle

    async def _render_error(self, request: Request, visitor: Visitor, problem: HttpProblem) -> Response:
        """Render an error page with the navigation and a back link."""
        here = await _return_path(request)
        response = self.render_interim(
            request,
            visitor,
            "refused.html",
            problem.status,
            title=ERROR_TITLES.get(problem.status, "That did not work"),
            detail=redact(problem.detail),
            here=here,
            back=here if request.method == "POST" else ROOT,
        )
        response.headers.update(problem.headers)
        return response

    def render_interim(
        self, request: Request, visitor: Visitor, template: str, status: int = 200, /, **data: Any
    ) -> Response:
        """Render a page that needs no store access, such as a confirmation, a result or an error."""
        return self.render(request, visitor, template, status, section="", live=False, badges={}, now="", **data)

    async def show(self, request: Request, visitor: Visitor, page: Page) -> Response:
        """Load a page's data and render it, or reuse an identical recent rendering."""
        has_flash = FLASH_COOKIE in request.cookies
        if has_flash:
            # A flash message means that the user has just changed data, possibly through another server process.
            # Drop the cached pages, so that the user sees their own change.
            self.pool.cache.clear()
        data = await self.load_data(visitor, page, decode_path_params(request.path_params), query_of(request))
        render_key = visitor, origin(request), current_path(request), display_preferences(request)
        if data.render_key == render_key and not has_flash:
            return HTMLResponse(data.html)
        page_variables = {"title": page.title, "section": page.section, "live": page.is_live}
        response = self.render(request, visitor, page.template, **page_variables, **data)
        if not has_flash:
            data.render_key, data.html = render_key, bytes(response.body)
        return response

    async def load_data(
        self,
        visitor: Visitor,
        page: Page,
        path_params: Mapping[str, str],
        query: Mapping[str, str],
        *,
        refresh: bool = False,
    ) -> CachedPage:
        """Load a page's data through the response cache. `refresh` marks a live update of an open page.

        Raises Forbidden, HttpProblem or a store error.
        """
        check_permission(BY_NAME[page.required_operation], visitor)

        def work(store: Store) -> CachedPage:
            page_request = PageRequest(Invocation(self.pool.app, store, visitor, b""), query, path_params, refresh)
            self._unused = unused_pages(store)
            layout_data = {
                "unused": self._unused,
                "badges": badges(page_request),
                "store": store_name(store.url),
                "stale": stale_read_reason(store.url),
            }
            with self._decrypting(page_request, page.name, refresh=refresh):
                data = page.load_data(page_request)
            if page.section == "bulk":
                advance_bulk(self.pool)
            now = time_text(store.now())  # Read the time last, so that no loaded timestamp is in the future.
            return CachedPage(**layout_data, **data, now=now)

        cache_key = (
            page.name,
            frozenset(path_params.items()),
            frozenset(query.items()),
            visitor.role,
            tuple(visitor.scopes),
        )
        return await self.pool.run_shared((cache_key, self.pool.decrypting.cache_scope(visitor, refresh=refresh)), work)

    async def read(
        self,
        visitor: Visitor,
        load: Callable[[PageRequest], T],
        query: Mapping[str, str] = _NONE,
        path_params: Mapping[str, str] = _NONE,
    ) -> T:
        """Load a page's data for this user by calling `load` with a `PageRequest`. The result is not cached."""

        def work(store: Store) -> T:
            page_request = PageRequest(Invocation(self.pool.app, store, visitor, b""), query, path_params)
            with self._decrypting(page_request, getattr(load, "__name__", "dashboard")):
                return load(page_request)

        return await self.pool.run(work)

    def _decrypting(
        self, page_request: PageRequest, name: str, *, refresh: bool = False
    ) -> AbstractContextManager[None]:
        subject = next(iter(page_request.path_params.values()), "") or name
        params = {name: {**page_request.query, **page_request.path_params}}
        return self.pool.decrypting.for_visitor(
            page_request.call.store, page_request.call.visitor, subject, params, refresh=refresh
        )

    def render(self, request: Request, visitor: Visitor, template: str, status: int = 200, /, **data: Any) -> Response:
        """Render a template with the layout's variables, and clear the flash message."""
        response = render_response(request, template, status, **{**self.layout_variables(request, visitor), **data})
        if FLASH_COOKIE in request.cookies:
            response.delete_cookie(FLASH_COOKIE, path=cookie_path(request))
        return response

    def layout_variables(self, request: Request, visitor: Visitor) -> Mapping[str, Any]:
        """Return the variables that every dashboard template gets in addition to its page's data."""
        return {
            "base": request.scope.get("root_path", "") + ROOT,
            "visitor": visitor,
            "signed_in": visitor.via == "browser"
            # Offer sign-out only with Relet's own cookie, not to users whom a host application has signed in.
            and COOKIE in request.cookies,
            "may": partial(may, visitor),
            "navigation": [entry for entry in self._navigation if may(visitor, entry.required_operation)],
            "unused": self._unused,
            "origin": origin(request),
            "here": current_path(request),
            "answers_form": request.method == "POST",
            "once": self.pool.app.ids.job().hex(),
            "query": dict(request.query_params),
            **_read_flash(request),
            "cap": CAP,
        }


def error_page(request: Request, problem: HttpProblem) -> Response:
    """Render an error as a page without navigation, which needs neither a user nor the store."""
    problem = problem.for_caller(request.scope)
    base = request.scope.get("root_path", "") + ROOT
    detail = redact(problem.detail)
    response = render_response(
        request, "problem.html", problem.status, base=base, titles=ERROR_TITLES, problem=problem, detail=detail
    )
    response.headers.update(problem.headers)
    return response


async def _return_path(request: Request) -> str:
    """Return the path that a back link should lead to: the requested page, or for a POST the page with the form."""
    if request.method != "POST":
        return current_path(request)
    try:
        return safe_path(str((await request.form(max_fields=2_000)).get("back", ROOT)))
    except (HttpProblem, RuntimeError):  # The form is too large, or an earlier attempt to read it failed.
        return ROOT


def safe_path(path: str) -> str:
    """Return `path` if it is on this site, or else the path of the overview. This prevents open redirects."""
    is_own_page = path.startswith("/") and not path.startswith("//") and "\\" not in path and path.isprintable()
    return path if is_own_page else ROOT


def query_of(request: Request) -> dict[str, str]:
    """Return the query parameters, plus `zone` with the time zone in which to interpret their times."""
    return {**request.query_params, "zone": zone_name(request)}


def is_page(request: Request) -> bool:
    """Return whether a request's path is under the dashboard."""
    return current_path(request).startswith(ROOT)


def may(visitor: Visitor, name: str) -> bool:
    """Return whether the user may run the named operation."""
    return visitor.may(name, BY_NAME[name].role)


def count_unresolved(page_request: PageRequest) -> int:
    """Count the unresolved dead letters, stopping at `CAP`."""
    return page_request.call.store.insights.dead_count(DeadFilter(resolved=False), CAP)


def unused_pages(store: Store) -> frozenset[str]:
    """Return the names of the dashboard pages whose feature is not in use, so that they would be empty."""
    has_one_server = store.url.startswith("sqlite")
    return store.insights.unused_features() | ({"nodes"} if has_one_server else set[str]())


def badges(page_request: PageRequest) -> PageData:
    """Return the numbers shown next to the menu entries: unresolved dead letters, and circuit breakers not closed."""
    insights = page_request.call.store.insights
    counts = PageData()
    if page_request.may("dead.list"):
        counts["dead"] = page_request.cached(count_unresolved)
    if page_request.may("breakers.list"):
        counts["limits"] = sum(row.status.opened_at is not None for row in insights.breakers())
    return counts


def redirect_with_flash(
    request: Request, path: str, message: str = "", undo: UndoForm | None = None, details_path: str = ""
) -> Response:
    """Redirect to a page of this site, with an optional flash message and an Undo button.

    `details_path` is a page with more details, relative to the dashboard's root.
    """
    response = RedirectResponse(request.scope.get("root_path", "") + safe_path(path), 303)
    if message:
        cookie = quote(msgspec.json.encode((message[:MAX_FLASH_CHARS], undo, details_path)))
        if len(cookie) > MAX_FLASH_COOKIE_BYTES:
            cookie = quote(msgspec.json.encode((message[:MAX_FLASH_CHARS], None, details_path)))
        response.set_cookie(FLASH_COOKIE, cookie, path=cookie_path(request), httponly=True, samesite="lax", max_age=60)
    return response


def _read_flash(request: Request) -> PageData:
    """Return the flash message, its details link and its undo form from the flash cookie."""
    try:
        message, undo, details_path = msgspec.json.decode(
            unquote(request.cookies.get(FLASH_COOKIE, "")), type=tuple[str, UndoForm | None, str]
        )
    except (msgspec.MsgspecError, UnicodeDecodeError):
        message = ""
        undo = None
        details_path = ""
    return {
        "flash": message,
        "details": details_path,
        "undo": undo if undo is not None and is_undo_operation(undo.name) else None,
    }


def origin(request: Request) -> str:
    """Return the site's absolute base URL, as the browser sees it."""
    return f"{request.url.scheme}://{request.url.netloc}{request.scope.get('root_path', '')}"


def current_path(request: Request) -> str:
    """Return the request's path relative to the site root, with its query string."""
    path = request.url.path.removeprefix(request.scope.get("root_path", ""))
    return f"{path}?{request.url.query}" if request.url.query else path
