"""Paging and filtering helpers for list queries, including the SQL parameter values that turn a filter off."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from relet.job.state import State

FIRST_ID = bytes(16)
LAST_ID = b"\xff" * 16
ANY_TEXT = ""
ANY_TIME = -1
MAX_PAGE_SIZE = 1_000


class Window(NamedTuple):
    """A range of job ids that is small enough for one statement: `least <= id < before`. None is an open end."""

    state: State | None
    """The state whose jobs were counted to find the range, or None for all states."""
    least: bytes | None
    before: bytes | None
    size: int
    """About how many such jobs the range holds. The last range of a scan may hold fewer."""


class SearchResult(msgspec.Struct, frozen=True):
    """The result of searching a limited range of consecutive jobs for a text."""

    ids: tuple[bytes, ...]
    """The ids of the matching jobs, newest first."""
    last: bytes | None
    """The job id at which to continue the search with older jobs, or None if no jobs are left to search."""
    last_at: int | None
    """The time at which the oldest of the searched jobs was enqueued, or None if no job was searched."""
    looked_at: int
    """The number of jobs that were searched."""


def page_size(limit: int) -> int:
    """Clamp a requested page size to the range from 0 to `MAX_PAGE_SIZE`."""
    return max(0, min(limit, MAX_PAGE_SIZE))


def like_pattern(part: str | None) -> str:
    """Return a SQL LIKE pattern that matches any text containing `part`. Wildcards in `part` are escaped with `!`."""
    escaped = "".join(f"!{letter}" if letter in "!%_" else letter for letter in part or "")
    return f"%{escaped}%" if escaped else "%"


def next_id(raw: bytes) -> bytes | None:
    """Return the id that follows `raw`, or None if `raw` is the highest possible id.

    Listings exclude the id that is passed as `before`. Pass this result instead to get a page that starts with `raw`
    itself.
    """
    number = int.from_bytes(raw) + 1
    return number.to_bytes(16) if number < 1 << 128 else None


def mention_pattern(text: str | None) -> str:
    """Return the `like_pattern` for a text in stored JSON. It matches everything if JSON has to escape that text."""
    inner = (text or "").removesuffix('"')
    return like_pattern(None if '"' in inner or "\\" in inner or not inner.isprintable() else text)
