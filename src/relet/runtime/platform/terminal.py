"""Find out what a terminal can do."""

from __future__ import annotations

import os
import sys
from typing import TextIO

HAS_FULL_SCREEN = sys.platform != "win32"
"""Whether this system supports full-screen terminal displays, which read single keys with `termios` and `select`."""


def enable_ansi_codes(stream: TextIO) -> bool:
    """Return whether the stream is a terminal that understands ANSI codes. On Windows, switch them on first."""
    if os.environ.get("TERM") == "dumb" or not stream.isatty():
        return False
    if sys.platform == "win32":
        import ctypes
        import msvcrt
        from ctypes import wintypes

        virtual_terminal_processing = 0x4
        kernel = ctypes.windll.kernel32
        console = wintypes.HANDLE(msvcrt.get_osfhandle(stream.fileno()))
        mode = wintypes.DWORD()
        return bool(
            kernel.GetConsoleMode(console, ctypes.byref(mode))
            and kernel.SetConsoleMode(console, mode.value | virtual_terminal_processing)
        )
    return True
