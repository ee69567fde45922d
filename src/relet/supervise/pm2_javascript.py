"""Read the value that a PM2 file in JavaScript exports, without running the file.

The value must be written in JSON5, which is the part of JavaScript that has only literals and comments.
"""

from __future__ import annotations

import re
from typing import Any

import json5

from relet.formats.secret_finder import beginning

_FILLER = r"""(?:\s|;|//[^\n]*|/\*.*?\*/|'use strict'|"use strict")*"""
_BEFORE_VALUE = re.compile(_FILLER + r"(?:module\.exports\s*=|export\s+default\b)?", re.DOTALL)
_AFTER_VALUE = re.compile(_FILLER, re.DOTALL)


def read(source: str) -> Any:
    """Return the value after `module.exports =` or `export default`, or else the value of the whole text.

    Raises ValueError, which quotes the first line that is not JSON5.
    """
    value, error, position = json5.parse(source, start=_skip(_BEFORE_VALUE, source, 0), consume_trailing=False)
    if error is None:
        position = _skip(_AFTER_VALUE, source, position)
        if position == len(source):
            return value
    number = source.count("\n", 0, position) + 1
    line = source.split("\n")[number - 1].strip() or "the file ends too early"
    raise ValueError(f"line {number} is not plain data in JSON5: {beginning(line, 60)}")


def _skip(pattern: re.Pattern[str], source: str, position: int) -> int:
    match = pattern.match(source, position)
    return match.end() if match else position
