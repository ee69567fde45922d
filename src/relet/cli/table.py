"""Format tables that fit the screen, and apply colours.

A state is always shown as a word. Its colour and glyph are optional additions.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from relet.records.output import safe_text

MIN_COLUMN_WIDTH = 6
_GAP = 2

_STATES: Mapping[str, tuple[str, str]] = {
    "ready": ("●", "34"),
    "queued": ("●", "34"),
    "scheduled": ("◷", "35"),
    "waiting": ("⧗", "2"),
    "running": ("▶", "36"),
    "succeeded": ("✓", "32"),
    "cancelled": ("⊘", "2"),
    "dead": ("✕", "31"),
    "lost": ("⚠", "33"),
    "retrying": ("↻", "33"),
    "failed": ("✕", "31"),
    "stopped": ("⊘", "2"),
    "timeout": ("◷", "33"),
}


class Style(msgspec.Struct, frozen=True):
    """The terminal's styling options: whether to use colours, and whether to use non-ASCII glyphs."""

    colour: bool
    glyphs: bool

    def paint(self, text: str, sgr: str) -> str:
        """Wrap the text in an ANSI style. `sgr` is a Select Graphic Rendition code, such as "31" for red."""
        return f"\x1b[{sgr}m{text}\x1b[0m" if self.colour and text else text

    def dim(self, text: str) -> str:
        return self.paint(text, "2")

    def bold(self, text: str) -> str:
        return self.paint(text, "1")

    def state(self, word: str) -> str:
        """Format a state with its glyph and colour."""
        glyph, sgr = _STATES.get(word, ("", "0"))
        return self.paint(self.state_text(word), sgr) if glyph else word

    def state_text(self, word: str) -> str:
        """Format a state with its glyph, but without colour."""
        glyph, _ = _STATES.get(word, ("", ""))
        return f"{glyph} {word}" if glyph and self.glyphs else word


PLAIN = Style(colour=False, glyphs=False)


class Column(msgspec.Struct, frozen=True):
    """A table column, with its title and a function that produces its cells."""

    title: str
    text: Callable[[Any], object]
    """A function that returns the cell value for a record."""
    right: bool = False
    flexible: bool = False
    """Whether the cells may be truncated on a narrow screen."""
    optional: bool = False
    """Whether this column may be dropped if the table is still too wide after truncating cells. The rightmost goes
    first.
    """
    state: bool = False
    """Whether the cells are state names, which get a glyph and a colour."""


def format_table(records: Sequence[Any], columns: Sequence[Column], style: Style, width: int | None) -> list[str]:
    """Format a table as a header line and one line per record, at most `width` characters wide if possible."""
    columns = list(columns)
    cells = [[_cell(column, record, style) for column in columns] for record in records]
    widths = [
        max(_display_width(column.title), *(_display_width(row[n]) for row in cells))
        for n, column in enumerate(columns)
    ]
    shown = _fit_columns(columns, widths, width) if width else list(range(len(columns)))
    header = [style.dim(_pad(columns[n], columns[n].title.upper(), widths[n])) for n in shown]
    body = [[_colorize(columns[n], _pad(columns[n], row[n], widths[n]), style) for n in shown] for row in cells]
    return [(" " * _GAP).join(line).rstrip() for line in (header, *body)]


def _cell(column: Column, record: Any, style: Style) -> str:
    value = column.text(record)
    text = "" if value is None else safe_text(value)
    return style.state_text(text) if column.state else text


def _fit_columns(columns: Sequence[Column], widths: list[int], width: int) -> list[int]:
    """Fit the table into `width` characters, and return the indexes of the columns to show.

    Optional columns are dropped if necessary. Columns that may be truncated are narrowed, by changing the list
    `widths`.
    """
    shown = list(range(len(columns)))

    def excess() -> int:
        return sum(widths[n] for n in shown) + _GAP * (len(shown) - 1) - width

    droppable = [n for n in shown if columns[n].optional]
    while excess() > sum(max(0, widths[n] - MIN_COLUMN_WIDTH) for n in shown if columns[n].flexible) and droppable:
        shown.remove(droppable.pop())
    while (over := excess()) > 0:
        widest = max((n for n in shown if columns[n].flexible), key=lambda n: widths[n], default=None)
        if widest is None or widths[widest] <= MIN_COLUMN_WIDTH:
            break
        widths[widest] = max(MIN_COLUMN_WIDTH, widths[widest] - over) if over < 4 else widths[widest] - 1
    return shown


def _pad(column: Column, text: str, width: int) -> str:
    text = _truncate(text, width)
    pad = " " * (width - _display_width(text))
    return pad + text if column.right else text + pad


def _truncate(text: str, width: int) -> str:
    if _display_width(text) <= width:
        return text
    kept = text
    while kept and _display_width(kept) > width - 1:
        kept = kept[:-1]
    return kept + "…"


def _colorize(column: Column, text: str, style: Style) -> str:
    if not column.state:
        return text
    word = text.strip().rpartition(" ")[2]
    return style.paint(text, _STATES[word][1]) if word in _STATES else text


def _display_width(text: str) -> int:
    """Return the number of terminal cells that the text occupies."""
    if text.isascii():
        return len(text)
    return sum(0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1 for c in text)
