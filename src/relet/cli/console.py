"""Lines of supervised programs on a screen: each behind the name of its slot, in the colour of its program."""

from __future__ import annotations

import re
from typing import TextIO, cast

from relet.cli.table import Style
from relet.runtime.log import LineWriter
from relet.supervise.logfiles import LogFolder

COLOURS = ("36", "33", "35", "32", "34", "96", "93", "95", "92", "94")
LEAST_ROOM = 8
OWN = "supervisor"
_COLOUR = re.compile(rb"\x1b\[[0-9;]*m")


class Names:
    """Names of slots, padded and painted. A slot keeps its colour."""

    def __init__(self, style: Style) -> None:
        self._style = style
        self._known: dict[str, str] = {}
        self._room = LEAST_ROOM

    def __call__(self, slot: str) -> str:
        colour = self._known.setdefault(slot, COLOURS[len(self._known) % len(COLOURS)])
        self._room = max(self._room, len(slot))
        return self._style.paint(f"{slot:<{self._room}} |", colour)


class Console:
    """Never waits for whoever reads: what does not fit is counted."""

    def __init__(self, stream: TextIO, style: Style) -> None:
        self._stream = stream
        self._names = Names(style)
        self._lines = LineWriter[str](self._write)

    def print(self, slot: str, line: bytes) -> None:
        """One line of a slot."""
        self._lines.add(f"{self._names(slot)} {line.decode(errors='replace').rstrip()}")

    def close(self) -> None:
        """Write what waits, for a second at most."""
        self._lines.close()

    def _write(self, lines: list[str], dropped: int) -> None:
        told = [f"{dropped} lines are not shown here: this screen is too slow. See: relet up logs"] if dropped else []
        self._stream.write("\n".join([*lines, *told]) + "\n")
        self._stream.flush()


class ConsolePrinter:
    """Takes what slots print, and what the supervisor itself says: to a screen, to files, or to both."""

    def __init__(self, console: Console | None, logs: LogFolder | None) -> None:
        self._console = console
        self._logs = logs
        self.own = cast("TextIO", _OwnLines(self))
        """A stream for the supervisor's own lines."""

    def line(self, slot: str, line: bytes) -> None:
        """One line. Never waits."""
        if self._console is not None:
            self._console.print(slot, line)
        if self._logs is not None:
            self._logs.write(slot, _COLOUR.sub(b"", line))

    def reopen(self) -> None:
        """Somebody has moved the files away."""
        if self._logs is not None:
            self._logs.reopen()

    def close(self) -> None:
        """Write what waits, for a second at most."""
        for each in (self._console, self._logs):
            if each is not None:
                each.close()


class _OwnLines:
    """As much of a stream as a log handler needs."""

    def __init__(self, printer: ConsolePrinter) -> None:
        self._printer = printer

    def write(self, text: str) -> None:
        for line in text.splitlines():
            self._printer.line(OWN, line.encode(errors="backslashreplace"))

    def flush(self) -> None:
        """Each line is on its way."""
