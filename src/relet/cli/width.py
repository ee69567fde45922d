"""How wide the screen is."""

import os
from typing import TextIO


def width_of(stream: TextIO) -> int | None:
    """Columns of the screen; off a terminal only if COLUMNS asks for it."""
    asked = os.environ.get("COLUMNS", "")
    if asked.isdecimal() and int(asked) > 0:
        return int(asked)
    try:
        return os.get_terminal_size(stream.fileno()).columns or None if stream.isatty() else None
    except (OSError, ValueError):
        return None
