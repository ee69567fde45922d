"""What takes turns: `make test` is quick, and plays each day another part of the slowest tests. `RELET_TEST_ALL=1` plays all
of them; with `--resting`, only those that `make test` leaves out today.

A test with the mark `by_turns(n)` runs one in n of its variants (engines, seeds, gaps). One with the mark `slow`, which needs
many processes or other people's programs, runs only among all; with `slow(sample=n)`, also on one day in n.
"""

import os
import time
from collections import defaultdict
from collections.abc import Sequence
from zlib import crc32

import pytest

SCALE = int(os.environ.get("RELET_TEST_SCALE", "1"))
EVERYTHING = os.environ.get("RELET_TEST_ALL") == "1" or SCALE > 1
# In the environment, so that all processes of a session that passes midnight mean the same day.
DAY = int(os.environ.setdefault("RELET_TEST_DAY", str(int(time.time()) // 86_400)))


def resting(items: Sequence[pytest.Item], day: int = DAY) -> list[pytest.Item]:
    """The tests whose turn it is not on this day. Tests begin at different variants, so that no day has one engine alone."""
    variants: dict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        if item.get_closest_marker("by_turns") is not None:
            variants[item.nodeid.partition("[")[0]].append(item)
    return [item for item in items if _is_left_out(item, day)] + [
        item
        for name, alike in variants.items()
        for place, item in enumerate(alike)
        if len(alike) > 1 and (crc32(name.encode()) + place - day) % _turns(item) != 0
    ]


def _is_left_out(item: pytest.Item, day: int) -> bool:
    mark = item.get_closest_marker("slow")
    if mark is None:
        return False
    return "sample" not in mark.kwargs or (crc32(item.nodeid.encode()) - day) % mark.kwargs["sample"] != 0


def _turns(item: pytest.Item) -> int:
    mark = item.get_closest_marker("by_turns")
    assert mark is not None
    turns: int = mark.args[0]
    return turns
