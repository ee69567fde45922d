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

from relet.job import trailer

InputShape = int | list[Any]
"""Says which results a job in a chain receives from its parent jobs.

An integer is the index of one parent, and stands for that parent's result. A list, which may be nested, stands for the
results of a group of parents.
"""


def may_have_input(options: str | None) -> bool:
    """Return whether a job might take a previous job's result as an argument, without decoding its options."""
    return options is not None and '"input"' in options


def with_input(args: str, first: inspect.Parameter, shape: InputShape, results: Sequence[str]) -> str:
    """Return a chained job's JSON arguments with the `results` of its parent jobs added as the first argument.

    `first` is the task's first parameter, and `shape` selects the results. If an operator has already set a value for
    that parameter, the operator's value is kept. If the parameter is `*args`, the results are inserted as its first
    item. Raises IndexError if a parent's result is missing.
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


def _build(shape: InputShape, results: Sequence[str]) -> tuple[Raw, trailer.Details]:
    if isinstance(shape, int):
        return Raw(results[shape].rstrip()), trailer.read(results[shape])
    return _as_list([_build(member, results) for member in shape])


def _as_list(items: Sequence[tuple[Raw, trailer.Details]]) -> tuple[Raw, trailer.Details]:
    text = msgspec.json.encode([value for value, _ in items])
    return Raw(text), {f".{n}": details for n, (_, details) in enumerate(items) if details}
