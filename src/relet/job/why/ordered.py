"""What `why` says of a job that has an order key. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import NamedTuple
from uuid import UUID

from relet.job.state import State
from relet.job.textsafe import one_line

_CAP = 10_000


class OrderPlace(NamedTuple):
    """Where a job stands in the line of its order key."""

    key: str
    is_head: bool
    others: int
    """Of the head: how many wait behind it. Of another job: how many wait between it and the head."""
    head: tuple[UUID, str, State] | None = None
    """Id, task and state of the head; None: the line has yet to be started, or this job is the head."""


def behind_head(place: OrderPlace) -> str:
    """Why a job that is not the head waits."""
    line, key = f"It waits in line {one_line(place.key)}", quote(place.key)
    if place.head is None:
        return f"{line}, which any live worker starts within a second. See whether there is one: relet workers ls"
    head, task, state = place.head
    if state in (State.SUCCEEDED, State.CANCELLED):
        return (
            f"{line}, whose head {head} has ended. A live worker of this version lets the line go on at its next sweep. "
            f"Do it now: relet lines release {key} --head {head}"
        )
    more = f", and {_count(place.others)} more" if place.others else ""
    behind = f"{line} behind job {head} ({one_line(task)}), which is {state}{more}"
    if state is State.DEAD:
        return f"{behind}. The line is blocked until somebody decides: relet lines retry {key}; relet lines skip {key}"
    return f"{behind}. Ask about that one: relet why {head}"


def holds_up(place: OrderPlace | None) -> Iterator[str]:
    """That others wait for a head."""
    if place is not None and place.is_head and place.others:
        yield (
            f"It is the head of line {one_line(place.key)}, with {_count(place.others)} waiting behind it. "
            f"See them: relet lines show {quote(place.key)}"
        )


def _count(jobs: int) -> str:
    return f"{jobs:,}{'+' if jobs >= _CAP else ''}"
