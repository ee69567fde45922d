"""Routes for signing in with a token or a single-use link, and for signing out."""

from __future__ import annotations

from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from relet.web.auth import CSRF_FIELD, Auth
from relet.web.problem import forbidden, unauthorized
from relet.web.render import render_response


def routes(auth: Auth) -> list[Route]:
    """Return the `/sign-in` and `/sign-out` routes."""

    async def show_form(request: Request) -> Response:
        return render_response(request, "sign_in.html", why="")

    async def show_link(request: Request) -> Response:
        """Show the page of a single-use sign-in link, on which the user must press a button to sign in.

        Without the button, a chat preview or a scanner would use up the link just by opening it.
        """
        return render_response(request, "sign_in_link.html", code=request.query_params.get("code", ""))

    async def sign_in(request: Request) -> Response:
        form = await request.form()
        text = str(form.get("token", ""))
        code = str(form.get("code", ""))
        visit = await (auth.redeem(request, code) if code else auth.sign_in(request, text.strip()))
        if visit is None:
            why = "This link has been used or has expired." if code else "This token is unknown, revoked or expired."
            return render_response(request, "sign_in.html", 401, why=why)
        response = RedirectResponse(_redirect_target(request), 303)
        auth.set_cookie(request, response, visit)
        return response

    async def sign_out(request: Request) -> Response:
        visitor = await auth.visitor(request)
        if visitor is None:
            raise unauthorized("You are not signed in.")
        if visitor.via != "browser":
            raise forbidden(
                "You did not sign in with this browser, so you cannot sign out. This request was authenticated in "
                "another way."
            )
        form = await request.form()
        auth.check_csrf(request, visitor, str(form.get(CSRF_FIELD, "")))
        response = RedirectResponse("sign-in", 303)
        await auth.sign_out(request, response)
        return response

    return [
        Route("/sign-in", show_form, methods=["GET"], name="sign-in"),
        Route("/sign-in", sign_in, methods=["POST"]),
        Route("/sign-in/link", show_link, methods=["GET"], name="sign-in-link"),
        Route("/sign-out", sign_out, methods=["POST"], name="sign-out"),
    ]


def redirect_to_sign_in(request: Request, back: str) -> RedirectResponse:
    """Redirect to the sign-in page, which afterwards returns to `back`, a path relative to the site root."""
    return RedirectResponse(f"{request.scope.get('root_path', '')}/sign-in?to={quote(back)}", 303)


def _redirect_target(request: Request) -> str:
    """Return the URL to open after sign-in. A `?to=` value that points to another site is ignored."""
    target = request.query_params.get("to", "/")
    is_own_page = target.startswith("/") and not target.startswith(("//", "/\\")) and "\\" not in target
    return request.scope.get("root_path", "") + (target if is_own_page else "/")
