"""Reduce a program to the operations, options and pauses that a finding needs."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from tests.explorer.program import Operation, Program


def shrink(program: Program, still_fails: Callable[[Program], bool]) -> Program:
    while len(program) > 3 and still_fails(program[:-3]):
        program = program[:-3]
    program = _drop_operations(program, still_fails)
    for index in reversed(range(len(program))):
        program = _simplify_operation(program, index, still_fails)
    return _drop_operations(program, still_fails)


def _drop_operations(program: Program, still_fails: Callable[[Program], bool]) -> Program:
    for index in reversed(range(len(program))):
        if still_fails(shorter := program[:index] + program[index + 1 :]):
            program = shorter
    return program


def _simplify_operation(program: Program, index: int, still_fails: Callable[[Program], bool]) -> Program:
    needed = 0
    while untried := list(_simpler_operations(program[index]))[needed:]:
        if still_fails(simpler := [*program[:index], untried[0], *program[index + 1 :]]):
            program = simpler
        else:
            needed += 1
    return program


def _simpler_operations(operation: Operation) -> Iterator[Operation]:
    for fields in _without_one_item(msgspec.to_builtins(operation)):
        with suppress(msgspec.ValidationError):  # A required field is missing.
            if (simpler := msgspec.convert(fields, type(operation))) != operation:
                yield simpler


def _without_one_item(value: Any) -> Iterator[Any]:
    """Yield the copies of a value that lack one item, at any depth. No list becomes empty, or loses a number."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield {other: each for other, each in value.items() if other != key}
            yield from (value | {key: smaller} for smaller in _without_one_item(item))
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            if len(value) > 1 and not isinstance(item, int | float):
                yield [*value[:index], *value[index + 1 :]]
            yield from ([*value[:index], smaller, *value[index + 1 :]] for smaller in _without_one_item(item))
