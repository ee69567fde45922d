"""The definition of a dashboard page: its path, the permission that it requires, and the functions that load its data.

Data is loaded panel by panel, so that one panel can fail without breaking the page.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from relet.errors import Contended, ReletError
from relet.formats.moment import from_at
from relet.formats.textsafe import clip
from relet.operations.operation import Invocation
from relet.operations.perform import check_permission, convert_input, perform
from relet.operations.registry import BY_NAME
from relet.records.record import Record
from relet.runtime.clock import HOUR, MINUTE, MS, SECOND
from relet.web.problem import HttpProblem

T = TypeVar("T")

PageData = dict[str, Any]

PANEL_TIMEOUT_US = 1_500 * MS
"""The timeout for the store queries of one panel."""
PROBLEM_PANELS = ("health", "trouble")
"""The names of the panels that list problems."""
PROBLEMS_TIMEOUT_FACTOR = 3
"""How many times longer a panel of problems may take in a live update.

It reads the most, and is needed most on an overloaded store, where the same timeout would stop every try.
"""
MAX_ERROR_CHARS = 300

GROUPS = ("", "Work", "Run", "Set up")
ROOT = "/admin/workers"
"""The dashboard's path, relative to the root of the site."""


@dataclass(frozen=True, slots=True)
class PageRequest:
    """A request for a dashboard page, with its user, its URL parameters and a store connection."""

    call: Invocation
    query: Mapping[str, str]
    path_params: Mapping[str, str]
    is_refresh: bool = False
    """Whether this is a live update of an open page."""
    _results: dict[Callable[[PageRequest], Any], Any] = field(default_factory=dict[Callable[["PageRequest"], Any], Any])

    @property
    def problems_timeout_us(self) -> int:
        """The timeout for the store queries that check for problems."""
        return PANEL_TIMEOUT_US * (PROBLEMS_TIMEOUT_FACTOR if self.is_refresh else 1)

    def cached(self, load: Callable[[PageRequest], T]) -> T:
        """Call `load` once per request and cache its result or its error, for data that several panels need."""
        if load not in self._results:
            try:
                self._results[load] = load(self)
            except (HttpProblem, ReletError) as error:
                self._results[load] = error
        result = self._results[load]
        if isinstance(result, (HttpProblem, ReletError)):
            raise result
        return result

    def read(self, name: str, /, **params: Any) -> Any:
        """Run a read-only operation, such as `jobs.list`, as the current user. Raises Forbidden if the user may not."""
        operation = BY_NAME[name]
        check_permission(operation, self.call.visitor)
        return perform(self.call, operation, convert_input(params, operation.input_type))

    def may(self, name: str) -> bool:
        """Return whether the current user may run the named operation."""
        return self.call.visitor.may(name, BY_NAME[name].role)

    def param(self, name: str) -> str | None:
        """Return a query parameter, or None if it is missing or empty."""
        return self.query.get(name) or None


class PanelError(NamedTuple):
    """What a page shows in place of a panel that failed to load."""

    message: str
    hides_problems: bool = False
    """Whether the check for problems timed out, which a user must not mistake for the absence of problems."""


@dataclass(frozen=True, slots=True)
class Page:
    name: str
    path: str
    title: str
    required_operation: str
    """The permission needed to view the page, given as the name of an API operation such as `jobs.list`."""
    load: Callable[[PageRequest], PageData] = lambda _request: {}
    """The function that loads the page's essential data. If it fails, the whole page fails."""
    panels: Mapping[str, Callable[[PageRequest], PageData]] = field(
        default_factory=dict[str, Callable[[PageRequest], PageData]]
    )
    """Maps the name of each panel (a template block) to the function that loads its data.

    A panel that fails to load shows an error, and the others still work.
    """
    key: str = ""
    """The key that opens this page when the user presses it after `g`. A page without one is not in the menu."""
    group: str = "Run"
    """The page's heading in the navigation, which is one of `GROUPS`."""
    parent: str = ""
    """The name of the navigation entry that this page belongs to."""
    is_live: bool = True
    """Whether the page updates itself while it is open."""
    template_name: str = ""
    """The name of the page's template, if it differs from the page's name."""

    def load_data(self, request: PageRequest) -> PageData:
        """Load all data for the page's template. The key `panel_errors` maps each failed panel to its `PanelError`."""
        data: PageData = {**self.load(request), "panel_errors": {}}
        for name, load_panel in self.panels.items():
            lists_problems = name in PROBLEM_PANELS
            timeout_us = request.problems_timeout_us if lists_problems else PANEL_TIMEOUT_US
            try:
                with request.call.store.insights.time_limit(timeout_us):
                    data |= load_panel(request)
            except Contended:
                message = f"The store took longer than {timeout_us / SECOND:g} s, so the query was stopped."
                data["panel_errors"][name] = PanelError(message, hides_problems=lists_problems)
            except (HttpProblem, ReletError) as error:
                message = error.detail if isinstance(error, HttpProblem) else str(error)
                data["panel_errors"][name] = PanelError(clip(message, MAX_ERROR_CHARS))
        return data

    @property
    def template(self) -> str:
        """Return the file name of the page's template."""
        return f"{self.template_name or self.name}.html"

    @property
    def section(self) -> str:
        """Return the name of the navigation entry that is highlighted while this page is shown."""
        return self.parent or self.name


# ── Time ranges for charts and lists ──


P = TypeVar("P", bound=Record)


class Range(NamedTuple):
    """A time range that ends now, divided into equal intervals for charts. Its name is its duration, such as "24h"."""

    name: str
    step_us: int
    steps: int
    per: str
    time_format: str
    """The `strftime` format for the chart's time labels."""

    def starts(self, now: int) -> range:
        """Return the start time of each interval of the range. The last interval is still in progress."""
        last = now // self.step_us * self.step_us
        return range(last - (self.steps - 1) * self.step_us, last + 1, self.step_us)


RANGES = {
    "1h": Range("1h", MINUTE, 60, "minute", "%H:%M"),
    "24h": Range("24h", HOUR, 24, "hour", "%H:%M"),
    "7d": Range("7d", 6 * HOUR, 28, "6 hours", "%a %H:%M"),
}


def range_of(request: PageRequest, default: str = "1h") -> Range:
    """Return the time range that the `range` query parameter selects."""
    return RANGES.get(request.query.get("range", ""), RANGES[default])


def with_range(request: PageRequest, filters: Mapping[str, Any]) -> dict[str, Any]:
    """Return a list's filters plus the selected time range, if any, for use in the page's links."""
    return {**filters, "range": name} if (name := request.param("range")) in RANGES else dict(filters)


def range_start_at(request: PageRequest) -> int:
    """Return the start of a list's selected time range, or 0 if none is selected."""
    chosen = RANGES.get(request.query.get("range", ""))
    return request.call.store.now() - chosen.steps * chosen.step_us if chosen else 0


def in_range(request: PageRequest, page: P, noun: str, time_field: str) -> P:
    """Drop the records that are older than the selected time range from one page of results, sorted newest first.

    `noun` is the attribute of `page` that holds the records, such as "jobs". `time_field` is the attribute of a record
    that holds its timestamp.
    """
    since = from_at(range_start_at(request))
    rows = getattr(page, noun)
    in_time_range = [row for row in rows if getattr(row, time_field) >= since]
    return page if len(in_time_range) == len(rows) else replace(page, **{noun: in_time_range}, next=None)
