"""The URLconf that serves the dashboard and the HTTP API behind the site's login.

Include it with `path("jobs/", include("relet.contrib.django.urls"))`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from django.conf import global_settings, settings
from django.contrib.auth.decorators import login_not_required
from django.contrib.auth.views import redirect_to_login
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponseBase
from django.urls import NoReverseMatch, is_valid_path, path, reverse
from django.utils.module_loading import autodiscover_modules
from django.views.decorators.csrf import csrf_exempt

from relet.app.under_test import is_test_running
from relet.contrib.django.bridge import Bridge, scope_of
from relet.contrib.django.project import app
from relet.contrib.django.visitors import visitor_of
from relet.logs.events import EventLogger

if TYPE_CHECKING:
    from starlette.types import ASGIApp

_VISITOR_SCOPE_KEY = "relet.visitor"
_SELF_AUTHENTICATING_PATHS = ("api/", "hooks/", "metrics")
"""Path prefixes that need no Django login, because their handlers require a token or a signature."""


@csrf_exempt  # The dashboard checks its own CSRF token.
@login_not_required
def dashboard(request: HttpRequest, rest: str = "") -> HttpResponseBase:
    """Handle any request below the mount point by passing it to the dashboard's ASGI application."""
    visitor = visitor_of(request)
    if visitor is None and not rest.startswith(_SELF_AUTHENTICATING_PATHS):
        return _deny_or_redirect_to_login(request)
    if is_test_running():
        app._switch_to_test_store()
    scope = {**scope_of(request, rest), _VISITOR_SCOPE_KEY: visitor}
    return _bridge(os.getpid()).get_response(_site(os.getpid(), app.url), request, scope)


def _deny_or_redirect_to_login(request: HttpRequest) -> HttpResponseBase:
    user: Any = getattr(request, "user", None)
    if user is None or user.is_authenticated:
        raise PermissionDenied("The dashboard needs the permission relet.view_jobs or relet.steer_jobs.")
    login = settings.LOGIN_URL
    # A new project has no view at the default LOGIN_URL, so use the admin's login page.
    if login == global_settings.LOGIN_URL and not is_valid_path(login):
        with suppress(NoReverseMatch):
            login = reverse("admin:login")
    return redirect_to_login(request.get_full_path(), login)


@lru_cache(1)
def _bridge(_pid: int) -> Bridge:
    return Bridge()


@lru_cache(1)
def _site(_pid: int, _store: str) -> ASGIApp:
    """Build and cache the dashboard's ASGI application.

    The arguments are only the cache key. They make a forked process, or a test with its own database, build a new
    application.
    """
    if not all(map(find_spec, ("starlette", "jinja2", "prometheus_client"))):
        raise ImproperlyConfigured("The dashboard needs more packages: pip install 'relet[web]'")
    from relet.web.site import make_site

    autodiscover_modules("tasks")  # A project with a Celery application has not imported them yet.
    return make_site(
        app, identify=lambda request: request.scope[_VISITOR_SCOPE_KEY], emit=EventLogger(app._real_clock)
    ).asgi


# Exempt the dashboard's view from ATOMIC_REQUESTS.
# On SQLite, the request's transaction would block the dashboard's own database connections.
for _alias in connections:
    dashboard = transaction.non_atomic_requests(_alias)(dashboard)

app_name = "relet"
urlpatterns = [path("", dashboard, name="dashboard"), path("<path:rest>", dashboard, name="dashboard")]
