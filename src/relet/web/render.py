"""Render the dashboard's Jinja templates.

All values are HTML-escaped, and secrets in the displayed data are redacted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from functools import cache, partial
from typing import Any, cast
from uuid import UUID

from jinja2 import Environment, PackageLoader, StrictUndefined, pass_context
from jinja2.runtime import Context
from starlette.requests import Request
from starlette.responses import HTMLResponse

from relet.errors import UsageError
from relet.formats.localtime import zone_of
from relet.records.output import to_output
from relet.records.record import Record
from relet.web import assets
from relet.web.filters import FILTERS, TIME_ZONE_FILTERS
from relet.web.refusal import NO_REFUSAL
from relet.web.sorting import sorter

THEME_COOKIE = "relet_theme"
DENSITY_COOKIE = "relet_density"

ZONE_COOKIE = "relet_zone"
THEMES = ("light", "dark")
DENSITIES = ("comfortable", "compact")
_DICT_ATTRIBUTES = frozenset(dir(dict))


def render_response(request: Request, template: str, status: int = 200, /, **data: Any) -> HTMLResponse:
    """Render a template as an HTML response.

    The template variable `root` is the path at which the site is mounted, and every link starts with it.
    """
    return HTMLResponse(render_template(template, {**common_variables(request), **data}), status)


def render_template(template: str, data: Mapping[str, Any]) -> str:
    """Render a template to a string. Each block named in `data["panel_errors"]` is replaced by its error message."""
    compiled = templates().get_template(template)
    context = compiled.new_context(_variables(data))
    for name in data.get("panel_errors", ()):
        context.blocks[name] = [partial(_render_panel_error, name)]
    return "".join(compiled.root_render_func(context))


def render_block(template: str, name: str, data: Mapping[str, Any]) -> str:
    """Render one block of a template to a string."""
    compiled = templates().get_template(template)
    block = partial(_render_panel_error, name) if name in data.get("panel_errors", ()) else compiled.blocks[name]
    return "".join(block(compiled.new_context(_variables(data))))


def _variables(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return a template's variables: `data` with secrets redacted, and `p`, which holds the macros of `parts.html`.

    Passing the macros as a variable is faster than importing them in each template block.
    """
    variables = _redact_records(dict(data))
    return variables | {"p": templates().get_template("parts.html").make_module(variables)}


def _redact_records(value: Any) -> Any:
    """Replace each `Record` (the data of a job, worker and so on) in a nested value with a copy whose secrets are
    redacted.

    This is done centrally so that no page can forget it.
    """
    if isinstance(value, (Record, datetime, UUID)):
        return to_output(value)
    if type(value) is dict:
        return {name: _redact_records(item) for name, item in cast("dict[Any, Any]", value).items()}
    if type(value) in (list, tuple):
        return type(value)(map(_redact_records, value))
    return value


def _render_panel_error(name: str, context: Context) -> Iterator[str]:
    yield templates().get_template("panel_error.html").render(why=context["panel_errors"][name])


def common_variables(request: Request) -> Mapping[str, Any]:
    """Return the variables that every template gets: the mount path, the asset version and the display preferences."""
    theme, density, zone = display_preferences(request)
    return {
        "root": request.scope.get("root_path", ""),
        "theme": theme,
        "density": density,
        "zone": zone,
        "version": assets.version(),
    }


def display_preferences(request: Request) -> tuple[str, str, str]:
    """Return the theme, density and time zone that the browser's cookies select."""
    theme = request.cookies.get(THEME_COOKIE)
    density = request.cookies.get(DENSITY_COOKIE)
    return theme if theme in THEMES else "", density if density in DENSITIES else "", zone_name(request)


def zone_name(request: Request) -> str:
    """Return the time zone in which this browser's user reads and types times."""
    name = request.cookies.get(ZONE_COOKIE, "UTC")
    try:
        zone_of(name)
    except UsageError:
        return "UTC"
    return name


def _in_zone(format_time: Callable[..., str]) -> Callable[..., str]:
    """Wrap a filter so that it receives the page's time zone, unless the template passes another as `zone`."""

    @pass_context
    def filter_in_zone(context: Context, *values: Any, zone: str = "") -> str:
        return format_time(*values, zone=zone_of(zone or context.get("zone", "UTC")))

    return filter_in_zone


class _Templates(Environment):
    def getattr(self, obj: Any, attribute: str) -> Any:
        """Resolve `obj.name` in a template by trying dict keys before attributes.

        Templates receive most of their data as dicts. Jinja's default tries the attribute first, which fails thousands
        of times per page.
        """
        if type(obj) is dict and attribute in obj and attribute not in _DICT_ATTRIBUTES:
            return cast("dict[str, Any]", obj)[attribute]
        return super().getattr(obj, attribute)


@cache
def templates() -> Environment:
    """Return the Jinja environment with the package's templates and filters."""
    environment = _Templates(
        loader=PackageLoader("relet.web"),
        autoescape=True,
        auto_reload=False,  # Otherwise every render would check the files of all its templates.
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters.update(
        FILTERS | {name: _in_zone(format_time) for name, format_time in TIME_ZONE_FILTERS.items()}
    )
    cast("dict[str, Any]", environment.globals).update(sorter=sorter, refusal=NO_REFUSAL)
    return environment
