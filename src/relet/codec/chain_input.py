"""In a chain of jobs, pass the result of the previous job to the next job as its first argument.

That result does not exist yet when the next job is enqueued, so the job is stored without its first argument. The job's
option `input` says which parent jobs supply the argument. The worker adds their results to the stored arguments before
it decodes them.
"""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw

from relet.codec import trailer
from relet.codec.details import Details

InputShape = int | list[Any]
"""Describes how a job in a chain builds its first argument from the results of its parent jobs.

For example, `0` means the first parent's result, and `[0, 1]` means a list of the first two parents' results. Lists may
be nested.
"""


def may_have_input(options: str | None) -> bool:
    """Return whether a job might take a previous job's result as an argument, without decoding its options."""
    return options is not None and '"input"' in options


def with_input(args: str, first: inspect.Parameter, shape: InputShape, results: Sequence[str]) -> str:
    """Pass the results of earlier jobs in a chain to the next job, and return that job's new JSON arguments.

    `first` is the task's first parameter, which receives the results. `shape` selects them: `0` passes `results[0]`,
    and `[0, 1]` passes a list of the first two results. Raises IndexError if a result is missing.

    If the first parameter is `*args`, the results are inserted at the front of `*args`. If it is an ordinary parameter
    and an operator has already given it a value, that value is kept.
    """
    members = msgspec.json.decode(args, type=dict[str, Raw])
    details = trailer.read(args)
    key = f".{first.name}"
    if first.kind is first.VAR_POSITIONAL:
        others = msgspec.json.decode(members.get(first.name, b"[]"), type=list[Raw])
        old = details.get(key, {})
        items = [_build(shape, results), *((item, old.get(f".{n}", {})) for n, item in enumerate(others))]
        members[first.name], details[key] = _as_list(items)
    elif first.name not in members:
        members[first.name], details[key] = _build(shape, results)
    return trailer.attach(
        msgspec.json.encode(members).decode(), {name: inner for name, inner in details.items() if inner}
    )


def _build(shape: InputShape, results: Sequence[str]) -> tuple[Raw, Details]:
    if isinstance(shape, int):
        return Raw(results[shape].rstrip()), trailer.read(results[shape])
    return _as_list([_build(member, results) for member in shape])


def _as_list(items: Sequence[tuple[Raw, Details]]) -> tuple[Raw, Details]:
    text = msgspec.json.encode([value for value, _ in items])
    return Raw(text), {f".{n}": details for n, (_, details) in enumerate(items) if details}
