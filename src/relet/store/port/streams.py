"""The argument and result types of the store's methods for streamed text."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import NamedTuple

import msgspec

from relet.job.state import State
from relet.job.stream import BEFORE_FIRST_ROW, Entry

STREAM_PAGE = 500
"""The most rows that a reader gets at once."""

TEXT_LEVEL = "stream text"
OUTLINE_LEVEL = "stream outline"
"""The levels of the log lines that hold a stream. A row of the outline has other entries than `Text`."""


class OpenRow(msgspec.Struct):
    """A row that grows until it is first sent to the store. After that it is fixed, so a repeated write adds nothing."""

    job_id: bytes
    epoch: int
    n: int
    at: int
    entries: list[Entry]
    lock: AbstractContextManager[object]
    """Guards `entries` and `is_open`."""
    is_open: bool = True


class StreamRow(NamedTuple):
    """A stored row of a stream."""

    epoch: int
    n: int
    entries: str
    """JSON, or its encrypted form if the caller lacks the key or the right to use it."""


class StreamPosition(NamedTuple):
    """The last row that a reader has got, and the `stamp` of the last progress."""

    job_id: bytes
    epoch: int = 0
    n: int = BEFORE_FIRST_ROW
    progress_stamp: int = -2


class StampedProgress(NamedTuple):
    """A job's latest progress. The stamp changes with each report, and when the job starts or stops running."""

    stamp: int
    percent: float | None
    message: str | None


class StreamNews(msgspec.Struct):
    """What has happened since a position. While more rows are waiting, only `rows` is set."""

    rows: list[StreamRow] = msgspec.field(default_factory=list[StreamRow])
    epoch: int = 0
    """The number of the job's latest claim, or 0 if that is no news."""
    rerun_epoch: int = 0
    """The unfinished text of claims before this one is withdrawn. It lags behind `epoch` if `at_most_once` stops the job."""
    progress: StampedProgress | None = None
    ended_as: State | None = None
    may_be_deleted: bool = False
