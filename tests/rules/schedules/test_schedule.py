"""Validation of schedule definitions and of the schedules that they depend on."""

from typing import Any

import pytest

from relet.errors import DefinitionError, UsageError
from relet.rules.limits.limits import ROUTINES
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind, check_references, with_keyed_limits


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


def routine(name: str, mode: Mode = Mode.TRIGGERED, blocks: tuple[str, ...] = ()) -> Schedule:
    return Schedule(name=name, kind=ScheduleKind.ROUTINE, mode=mode, task="t", blocks=blocks)


def test_scheduled_task_cannot_be_mutually_exclusive_with_itself() -> None:
    with pytest.raises(UsageError, match="cannot block itself"):
        routine("a", blocks=("a",))


@pytest.mark.parametrize("continuous", ["a", "b"])
def test_always_running_task_cannot_be_mutually_exclusive_with_another_task(continuous: str) -> None:
    modes = {"a": Mode.TRIGGERED, "b": Mode.TRIGGERED, continuous: Mode.CONTINUOUS}
    with pytest.raises(DefinitionError, match=f"'{continuous}' has continuous=True"):
        check_references({"a": routine("a", modes["a"], blocks=("b",)), "b": routine("b", modes["b"])})


def test_continuous_task_is_exempt_from_the_concurrency_limit_for_periodic_tasks() -> None:
    limited = with_keyed_limits({"a": routine("a"), "b": routine("b", Mode.CONTINUOUS)}, counted=True)
    assert limited["a"].options.gates == ((ROUTINES, "", 1),)
    assert limited["b"].options.gates == ()
