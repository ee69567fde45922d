"""A minimal full-screen terminal interface that draws frames with ANSI codes and reads single keys."""

from __future__ import annotations

import os
import select
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import TextIO

from relet.runtime.platform.terminal import HAS_FULL_SCREEN

_ENTER = "\x1b[?1049h\x1b[?25l\x1b[?7l"
"""Switch to the alternate screen, which preserves the user's scrollback, hide the cursor, and disable line wrapping."""
_LEAVE = "\x1b[?7h\x1b[?25h\x1b[?1049l"

_KEY_NAMES = {
    "\x1b[A": "up",
    "\x1b[B": "down",
    "\x1b[5~": "page up",
    "\x1b[6~": "page down",
    "\x1b": "escape",
    "\r": "enter",
    "\n": "enter",
    "\x03": "q",
    "\x7f": "backspace",
}
_CODES = sorted(_KEY_NAMES, key=len, reverse=True)


class Screen:
    def __init__(self, stdin: TextIO, stdout: TextIO) -> None:
        self._in = stdin.fileno()
        self._out = stdout
        self._typed = ""

    @property
    def size(self) -> tuple[int, int]:
        """The current size of the terminal, as (columns, lines)."""
        try:
            size = os.get_terminal_size(self._out.fileno())
        except OSError:
            return 80, 24
        return size.columns or 80, size.lines or 24

    def draw(self, lines: Sequence[str]) -> None:
        """Draw one frame with as many lines as fit. The caller must already have truncated them to the width."""
        _, height = self.size
        body = "\x1b[K\r\n".join(lines[:height])
        self._out.write(f"\x1b[H{body}\x1b[K\x1b[J")
        self._out.flush()

    def key(self, seconds: float) -> str | None:
        """Wait up to `seconds` for a key. Return its character, a name such as "up", or None on timeout."""
        if not self._typed:
            if not select.select([self._in], [], [], max(0.0, seconds))[0]:
                return None
            self._typed = os.read(self._in, 256).decode(errors="replace")
        code = next((code for code in _CODES if self._typed.startswith(code)), self._typed[:1])
        self._typed = self._typed[len(code) :]
        return _KEY_NAMES.get(code, code) or "q"  # An empty read means that the terminal is gone, so quit.


def can_draw(stdin: TextIO, stdout: TextIO) -> bool:
    """Whether stdin and stdout are a terminal that supports ANSI codes."""
    capable = os.environ.get("TERM", "dumb") != "dumb" and HAS_FULL_SCREEN
    return capable and stdin.isatty() and stdout.isatty()


@contextmanager
def full_screen(stdin: TextIO, stdout: TextIO) -> Generator[Screen]:
    """Switch the terminal to full-screen mode, and restore it when the block ends, even after an error."""
    import termios
    import tty

    saved_attributes = termios.tcgetattr(stdin.fileno())
    stdout.write(_ENTER)
    try:
        tty.setcbreak(stdin.fileno())
        yield Screen(stdin, stdout)
    finally:
        termios.tcsetattr(stdin.fileno(), termios.TCSADRAIN, saved_attributes)
        stdout.write(_LEAVE)
        stdout.flush()
