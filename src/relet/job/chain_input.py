"""Pass the results of a chain's previous step to a job, as its first argument.

The job is stored without that argument. Its option `input` says which of its parents supply it, and the worker adds it
to the stored arguments before it decodes them.
"""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw

from relet.job import trailer

InputShape = int | list[Any]
"""Selects the parent results that a chained job receives: a parent's index, or nested lists of them for a group."""


def may_have_input(options: str | None) -> bool:
    """Return whether a job might take a previous job's result as an argument, without decoding its options."""
    return options is not None and '"input"' in options


def with_input(args: str, first: inspect.Parameter, shape: InputShape, results: Sequence[str]) -> str:
    """Add the parent jobs' `results` to a chained job's JSON arguments, as the parameter named `first`.

    A value that an operator has set for that parameter takes precedence. If `first` is `*args`, the results become its
    first item. Raises IndexError if a parent is missing.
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
