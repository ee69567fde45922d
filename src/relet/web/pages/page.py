"""The definition of a dashboard page: its path, the permission that it requires, and the functions that load its data.

Data is loaded panel by panel, so that one panel can fail without breaking the page.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from relet.errors import Contended, ReletError
from relet.formats.textsafe import clip
from relet.operations.operation import Invocation
from relet.operations.perform import check_permission, convert_input, perform
from relet.operations.registry import BY_NAME
from relet.runtime.clock import MS, SECOND
from relet.web.problem import HttpProblem

T = TypeVar("T")

PageData = dict[str, Any]

PANEL_TIMEOUT_US = 1_500 * MS
"""The timeout for the store queries of one panel."""
MAX_ERROR_CHARS = 300

GROUPS = ("", "Work", "Run", "Set up")
ROOT = "/admin/workers"
"""The dashboard's path, relative to the root of the site."""


@dataclass(frozen=True, slots=True)
class PageRequest:
    """A request for a dashboard page, with its user, its URL parameters and a store connection."""

    call: Invocation
    query: Mapping[str, str]
    """The parameters of the query string."""
    path_params: Mapping[str, str]
    """The parameters of the URL path."""
    _results: dict[Callable[[PageRequest], Any], Any] = field(default_factory=dict[Callable[["PageRequest"], Any], Any])

    def cached(self, load: Callable[[PageRequest], T]) -> T:
        """Call `load` once per request and cache its result, for data that several panels need.

        An error is cached as well.
        """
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
        """Run a read-only API operation, such as `jobs.list`, as the current user and return its result.

        Raises Forbidden if the user may not run it.
        """
        operation = BY_NAME[name]
        check_permission(operation, self.call.visitor)
        return perform(self.call, operation, convert_input(params, operation.input_type))

    def may(self, name: str) -> bool:
        """Return whether the current user may run the named operation."""
        return self.call.visitor.may(name, BY_NAME[name].role)

    def param(self, name: str) -> str | None:
        """Return a query parameter, or None if it is missing or empty."""
        return self.query.get(name) or None


@dataclass(frozen=True, slots=True)
class Page:
    """One page of the dashboard."""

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
    """Maps the name of each panel (a self-updating template block) to the function that loads its data.

    A panel that fails to load shows an error, and the others still work.
    """
    key: str = ""
    """The key that opens this page when the user presses it after `g`. A page without one is not in the menu."""
    group: str = "Run"
    """The page's heading in the navigation, which is one of `GROUPS`."""
    parent: str = ""
    """The name of the navigation entry that this page belongs to."""
    live: tuple[str, ...] = ()
    """The names of the template blocks to refresh while the page is open, in addition to those in `panels`."""
    template_name: str = ""
    """The name of the page's template, if it differs from the page's name."""

    @property
    def blocks(self) -> tuple[str, ...]:
        """Return the names of all template blocks that are updated while the page is open."""
        return *self.live, *self.panels

    def load_data(self, request: PageRequest) -> PageData:
        """Load all data for the page's template. The key `panel_errors` maps each failed panel to its error message."""
        data: PageData = {**self.load(request), "panel_errors": {}}
        for name, load_panel in self.panels.items():
            try:
                with request.call.store.insights.time_limit(PANEL_TIMEOUT_US):
                    data |= load_panel(request)
            except (HttpProblem, ReletError) as error:
                data["panel_errors"][name] = _panel_error(error)
        return data

    @property
    def template(self) -> str:
        """Return the file name of the page's template."""
        return f"{self.template_name or self.name}.html"

    @property
    def section(self) -> str:
        """Return the name of the navigation entry that is highlighted while this page is shown."""
        return self.parent or self.name


def _panel_error(error: HttpProblem | ReletError) -> str:
    """Return the message to show in place of a panel that failed to load."""
    if isinstance(error, Contended):
        return f"The store took longer than {PANEL_TIMEOUT_US / SECOND:g} s, so the query was stopped."
    return clip(error.detail if isinstance(error, HttpProblem) else str(error), MAX_ERROR_CHARS)
