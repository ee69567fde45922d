"""Detect the width of the terminal."""

import os
from typing import TextIO


def terminal_width(stream: TextIO) -> int | None:
    """Return COLUMNS if it is set, or else the terminal's width, or None if the stream is not a terminal."""
    columns = os.environ.get("COLUMNS", "")
    if columns.isdecimal() and int(columns) > 0:
        return int(columns)
    try:
        return os.get_terminal_size(stream.fileno()).columns or None if stream.isatty() else None
    except (OSError, ValueError):
        return None
