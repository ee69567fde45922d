"""Validation of schedule definitions and of the schedules that they depend on."""

from typing import Any

import pytest

from relet.errors import DefinitionError
from relet.job.schedule import Mode, Schedule, ScheduleKind, check_references


def routines(**depends_on: list[str]) -> dict[str, Schedule]:
    return {
        name: Schedule(name=name, kind=ScheduleKind.ROUTINE, mode=Mode.TRIGGERED, task="t", depends_on=tuple(names))
        for name, names in depends_on.items()
    }


def test_valid_schedule_dependencies_are_accepted() -> None:
    check_references({})
    check_references(routines(a=[], b=["a"], c=["a", "b"], d=["c"]))


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"a": ["b"], "b": ["a"]}, "a -> b -> a"),
        ({"start": ["a"], "a": ["b"], "b": ["c"], "c": ["a"]}, "a -> b -> c -> a"),
        ({"fetch": [], "process": ["fetsch"]}, r"'process' refers to 'fetsch'.* Did you mean 'fetch'\?"),
        ({"fetch": [], "process": ["elsewhere"]}, "Declared names: fetch, process"),
    ],
)
def test_dependency_cycles_and_unknown_names_are_reported(given: dict[str, Any], said: str) -> None:
    with pytest.raises(DefinitionError, match=said):
        check_references(routines(**given))


@pytest.mark.slow
def test_cycle_of_ten_thousand_schedules_is_refused_without_stack_overflow() -> None:
    long = {f"r{n}": [f"r{n + 1}"] for n in range(10_000)} | {"r10000": []}
    check_references(routines(**long))
    with pytest.raises(DefinitionError, match="r0"):
        check_references(routines(**long | {"r10000": ["r0"]}))
