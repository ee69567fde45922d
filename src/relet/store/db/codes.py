"""Names for the numbers that are stored in columns, such as `waiting.told`.

SQL statements use these names too. The values are plain integers, which every database driver accepts as parameters.
Stores and released migrations contain the numbers, so a value must never change.
"""

from __future__ import annotations

import re
from typing import Final

from relet.job.job import Flag
from relet.job.steps import Defect, EarlyEvent


class Resolution:
    """The values of `waiting.told`: whether a waiting job has been linked to its parents."""

    PENDING: Final = 0
    DONE: Final = 1
    BEHIND_KEY: Final = 2
    """The job waits behind the head of its order key, and is resolved only when it becomes the head."""


class Pending:
    """The values of `step.pending`: what the store still has to do for a record of a flow."""

    NOTHING: Final = 0
    LOOKUP: Final = 1
    """Look whether the event has already arrived, or the child job has already ended."""
    WAKE: Final = 2
    """Wake the flow, which may not have seen the record's answer."""


class Undo:
    """The values of `flow.released`: what has become of a flow's undo job."""

    HELD: Final = 0
    """The undo job, if there is one, waits in case the flow fails."""
    RELEASED: Final = 1
    ABANDONED: Final = 2
    """The undo job was released, but was cancelled or erased before it succeeded."""


class Counted:
    """The values of `running.counted`: how a claim counts against its queue's limit. It is null if it does not."""

    AS_JOB: Final = 1
    AS_CHUNK: Final = 2


_CLASSES = {codes.__name__: codes for codes in (Flag, Defect, EarlyEvent, Resolution, Pending, Undo, Counted)}
_NAME = r"[A-Z]\w+\.[A-Z_]+"
_UNION = re.compile(rf"{_NAME}(?: \| {_NAME})*")


def with_numbers(sql: str) -> str:
    """Replace each name, or union such as `Flag.GATED | Flag.FAIR`, by its number. Raises ValueError for an unknown name."""
    return _UNION.sub(_number_of, sql)


def _number_of(union: re.Match[str]) -> str:
    number = 0
    for name in union[0].split(" | "):
        number |= _value_of(name)
    return str(number)


def _value_of(name: str) -> int:
    class_name, _, member = name.partition(".")
    value = getattr(_CLASSES.get(class_name), member, None)
    if value is None:
        raise ValueError(f"a SQL statement uses the unknown name {name}; store/db/codes.py lists the names")
    return int(value)
