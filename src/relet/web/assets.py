"""Serve the dashboard's style sheets, scripts and icon.

Their URLs include a hash of their content, so browsers may cache them indefinitely.
"""

from __future__ import annotations

from functools import cache
from hashlib import blake2b
from importlib.resources import files

from starlette.requests import Request
from starlette.responses import Response

from relet.web.problem import HttpProblem

MEDIA_TYPES = {
    "relet.css": "text/css; charset=utf-8",
    "charts.css": "text/css; charset=utf-8",
    "morphdom-2.7.8.min.js": "text/javascript; charset=utf-8",
    "morph.js": "text/javascript; charset=utf-8",
    "relet.js": "text/javascript; charset=utf-8",
    "keys.js": "text/javascript; charset=utf-8",
    "search.js": "text/javascript; charset=utf-8",
    "relet.svg": "image/svg+xml",
}


async def serve(request: Request) -> Response:
    name = request.path_params["name"]
    if name not in MEDIA_TYPES:
        raise HttpProblem("not-found", 404, f"The path {request.url.path} does not exist.")
    is_current = request.query_params.get("v") == version()
    cache_control = "public, max-age=31536000, immutable" if is_current else "no-cache"
    return Response(content(name), media_type=MEDIA_TYPES[name], headers={"cache-control": cache_control})


@cache
def content(name: str) -> bytes:
    return files("relet.web").joinpath("static", name).read_bytes()


@cache
def version() -> str:
    """Return a hash of all static files, which their URLs carry as `?v=`."""
    return blake2b(b"".join(content(name) for name in MEDIA_TYPES), digest_size=6).hexdigest()
