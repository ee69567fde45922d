"""What takes turns comes round: nothing is left out for ever."""

from typing import Any

import pytest

from tests.support.turns import resting


class Variant:
    """A test as it was collected."""

    def __init__(self, name: str, mark: pytest.Mark = pytest.mark.by_turns(3).mark) -> None:  # noqa: B008  immutable
        self.mark = mark
        self.nodeid = f"test_slow[{name}]"

    def get_closest_marker(self, name: str) -> pytest.Mark | None:
        return self.mark if name == self.mark.name else None


def test_each_variant_has_its_day() -> None:
    variants: list[Any] = [Variant(name) for name in "abcdef"]
    played = [[one for one in variants if one not in resting(variants, day)] for day in range(3)]
    assert [len(day) for day in played] == [2, 2, 2]
    assert {one.nodeid for day in played for one in day} == {one.nodeid for one in variants}


def test_what_is_slow_rests_every_day() -> None:
    slow: list[Any] = [Variant("a", pytest.mark.slow.mark)]
    assert [resting(slow, day) for day in range(3)] == [slow] * 3


def test_who_is_alone_runs_every_day() -> None:
    alone: list[Any] = [Variant("a")]
    assert [resting(alone, day) for day in range(3)] == [[], [], []]
