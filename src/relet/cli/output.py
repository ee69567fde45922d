"""Print a command's data on stdout and its messages on stderr, as text for users or as JSON for programs.

All text that comes from jobs is sanitized here, and only here: control characters are escaped and secrets are redacted.

Tables are formatted to fit the screen. A state is always shown as a word. Its colour and glyph are optional additions.
"""

from __future__ import annotations

import json
import os
import sys
import unicodedata
from argparse import Namespace
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, TextIO

import msgspec

from relet.cli.exits import CommandError, Exit
from relet.cli.width import terminal_width
from relet.records.record import safe_text, to_output
from relet.runtime.platform.terminal import enable_ansi_codes

# ── Tables and colours ──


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
    title: str
    text: Callable[[Any], object]
    """A function that returns the cell value for a record."""
    right: bool = False
    flexible: bool = False
    """Whether the cells may be truncated on a narrow screen."""
    optional: bool = False
    """Whether to drop this column if the table is too wide even with truncated cells. The rightmost goes first."""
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


# ── Printing and prompts ──

TYPED_CONFIRMATION_THRESHOLD = 1_000
"""To confirm a change of more items than this, the user must type the action's name instead of "y"."""
OutputFormat = Literal["text", "json", "jsonl"]
Record = object
"""An item to print: a result object from `relet.records`, such as `JobInfo`, or its JSON form with secrets redacted."""


class Output(msgspec.Struct, frozen=True):
    """The streams and the output format of a command. `width` is None if lines need not fit a screen."""

    stdout: TextIO
    stderr: TextIO
    stdin: TextIO
    form: OutputFormat = "text"
    quiet: bool = False
    style: Style = PLAIN
    width: int | None = None

    @classmethod
    def for_process(cls, args: Namespace) -> Output:
        """Create an Output for this process's standard streams, configured by the command's output flags."""
        for stream in (sys.stdout, sys.stderr):
            # A character that the terminal cannot encode must not crash the command.
            getattr(stream, "reconfigure", dict)(errors="backslashreplace")
        return cls(
            sys.stdout,
            sys.stderr,
            sys.stdin,
            getattr(args, "form", "text"),
            getattr(args, "quiet", False),
            _detect_style(sys.stdout, no_color=getattr(args, "no_color", False)),
            terminal_width(sys.stdout),
        )

    # ── data ──────────────────────────────────────────────────────────────────────────────────────────────────────
    def records(
        self, key: str, records: Sequence[Record], columns: Sequence[Column], empty: str = "", **more: Any
    ) -> None:
        """Print a list of records as a table, as one JSON object, or as JSON lines.

        The JSON object has the list under the name `key`, and any extra keyword arguments as further fields. In text
        format, the message `empty` is printed on stderr if there are no records.
        """
        if self.form == "json":
            self.line(_to_json(to_output({key: records, **more}), indent=2))
        elif self.form == "jsonl":
            for record in records:
                self.line(_to_json(to_output(record)))
        elif records:
            for line in format_table(records, columns, self.style, self.width):
                self.line(line)
        elif empty:
            self.info(empty)

    def page(self, key: str, records: Sequence[Record], columns: Sequence[Column], empty: str, before: object) -> None:
        """Print one page of a list, as `records` does. `before` is the next page's cursor, or None on the last page."""
        self.records(key, records, columns, empty, next=before)
        if before and self.form == "text":
            self.info(f"there may be more: --before {before}")

    def record(self, record: Record, lines: Callable[[], Iterable[str]]) -> None:
        """Print one record as a JSON object. In text format, print the lines that the function `lines` returns."""
        if self.form == "text":
            for line in lines():
                self.line(line)
        else:
            self.line(_to_json(to_output(record), indent=2 if self.form == "json" else None))

    def key_values(self, pairs: Iterable[tuple[str, object]]) -> list[str]:
        """Format (name, value) pairs as aligned lines of text, omitting empty values."""
        present = [(name, value) for name, value in pairs if value not in (None, "", [], {})]
        name_width = max((len(name) for name, _ in present), default=0)
        return [f"{self.style.dim(name.ljust(name_width))}  {safe_text(value)}" for name, value in present]

    def table_below(self, records: Sequence[Record], columns: Sequence[Column]) -> list[str]:
        """Format a blank line followed by a table, or return no lines if there are no records."""
        return ["", *format_table(records, columns, self.style, self.width)] if records else []

    def section(self, title: str, lines: Sequence[str]) -> list[str]:
        """Format a title followed by indented lines, or return no lines if `lines` is empty."""
        return [self.style.bold(title), *(f"  {self.safe_line(line)}" for line in lines)] if lines else []

    def safe_line(self, text: str) -> str:
        """Sanitize a line of untrusted text, such as a job's error, and truncate it to the screen width."""
        line = safe_text(text)
        return line if self.width is None or len(line) < self.width - 2 else f"{line[: self.width - 3]}…"

    def line(self, text: str) -> None:
        """Write one line of data to stdout. The caller must already have sanitized the text."""
        self.stdout.write(text + "\n")

    def flush(self) -> None:
        self.stdout.flush()

    # ── messages ──────────────────────────────────────────────────────────────────────────────────────────────────
    def info(self, text: str) -> None:
        """Print an informational message on stderr, unless `--quiet` was given."""
        if not self.quiet:
            self._write_stderr(safe_text(text))

    def confirm(self, args: Namespace, action: str, description: str, count: int) -> bool:
        """Prompt for confirmation before `count` items are changed.

        Return True to proceed. In a dry run, print what would happen and return False. Raises CommandError if the user
        declines, or if there is no terminal to prompt on.
        """
        if args.dry_run:
            self.info(f"dry run: would {action} {description}; nothing was changed")
            return False
        if args.yes:
            return True
        if args.no_input or not self.stdin.isatty():
            raise CommandError(
                Exit.USAGE,
                f"would {action} {description}, which requires confirmation",
                "Nothing was changed, because this command cannot prompt for confirmation here.",
                "Next: repeat the command with --yes, or preview it with --dry-run",
            )
        expected, hint = (action, f"type {action!r}") if count > TYPED_CONFIRMATION_THRESHOLD else ("y", "y/N")
        self.stderr.write(safe_text(f"{action} {description}? [{hint}] "))
        self.stderr.flush()
        if self.stdin.readline().strip().lower() != expected:
            raise CommandError(Exit.REFUSED, "not confirmed", "Nothing was changed.")
        return True

    def error(self, summary: str, *details: str) -> None:
        """Print an error on stderr: a summary, followed by indented lines with the cause and the next step."""
        self._write_stderr("\n  ".join((f"relet: {safe_text(summary)}", *(safe_text(line) for line in details))))

    def _write_stderr(self, text: str) -> None:
        self.stderr.write(text + "\n")
        self.stderr.flush()


def _to_json(value: object, indent: int | None = None) -> str:
    """Encode a value as JSON with only ASCII characters.

    Untrusted text then cannot use Unicode control characters to move the terminal's cursor or reverse the text
    direction.
    """
    return json.dumps(value, indent=indent, ensure_ascii=True)


def _detect_style(stream: TextIO, *, no_color: bool) -> Style:
    dumb = not enable_ansi_codes(stream)
    plain = no_color or bool(os.environ.get("NO_COLOR")) or (dumb and not os.environ.get("FORCE_COLOR"))
    unicode = (stream.encoding or "").lower().replace("-", "") == "utf8"
    return Style(colour=not plain, glyphs=unicode and not dumb)
