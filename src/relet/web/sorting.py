"""Sort a dashboard table by the column whose heading the user has clicked. The choice is kept in the page's URL.

A template creates a `TableSorter`, draws each sortable heading with `th`, and then passes its rows through `rows`. The
URL names a column only by its heading, so a user cannot sort by data that the page does not show.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import urlencode

from jinja2 import Undefined, pass_context
from jinja2.runtime import Context
from markupsafe import Markup, escape


class TableSorter:
    """The sortable headings of one table, and the sort order that the page's URL selects."""

    def __init__(self, context: Context) -> None:
        self._environment = context.environment
        choice: str = context["query"].get("sort", "")
        self._heading = choice.removeprefix("-")
        self._descending = choice.startswith("-")
        others = {name: value for name, value in context["query"].items() if name not in ("sort", "zone")}
        self._address = escape(
            f"{context['root']}{context['here'].partition('?')[0]}?{urlencode({**others, 'sort': ''})}"
        )
        self._path: list[Any] = []
        self._numeric = False
        self._reverse = False

    def th(
        self, label: str, *path: str | int | Mapping[str, Any], kind: str = "", numeric: bool = False, age: bool = False
    ) -> Markup:
        """Return a clickable table heading that sorts the rows by one value of each row.

        - `path` leads from a row to that value, one attribute, key or index at a time. If an element of `path` is a
          mapping, the value reached so far is looked up in that mapping.
        - `kind` is the heading's CSS class. A right-aligned column ("r") sorts in descending order on the first click.
        - `numeric` compares amounts that are stored as text by their numeric value.
        - `age` is for a timestamp that is displayed as an age. The earliest time then counts as the largest.
        """
        name = "".join(letter for letter in label.lower() if letter.isalnum())
        descending = kind == "r"
        state = ""
        if name == self._heading:
            self._path = list(path)
            self._numeric = numeric
            self._reverse = self._descending != age
            descending = not self._descending
            state = f' aria-sort="{"descending" if self._descending else "ascending"}"'
        link = f'<a class="sort" href="{self._address}{"-" if descending else ""}{name}">{escape(label)}</a>'
        return Markup(f'<th class="{kind}"{state}>{link}</th>')

    def rows(self, rows: Iterable[Any]) -> Iterable[Any]:
        """Return the rows in the selected order. Rows without a value come last in both directions."""
        if not self._path:
            return rows
        keyed = [(self._key(row), row) for row in rows]
        known = sorted((pair for pair in keyed if pair[0] is not None), key=lambda pair: pair[0], reverse=self._reverse)
        return [row for _, row in known] + [row for key, row in keyed if key is None]

    def _key(self, value: Any) -> Any:
        for step in self._path:
            value = self._environment.getitem(value, step) if isinstance(step, (str, int)) else step.get(value)
            if value is None or isinstance(value, Undefined):
                return None
        if self._numeric:
            return float(value)
        return value.casefold() if isinstance(value, str) else value


@pass_context
def sorter(context: Context) -> TableSorter:
    """Return a sorter for one table of the page that is being rendered."""
    return TableSorter(context)
