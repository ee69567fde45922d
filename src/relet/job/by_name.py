"""Encode job arguments and event values as JSON, without using the type hints of the task that receives them.

This is needed in processes that enqueue a task by its name and may not have its code.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, cast

import msgspec

from relet.job import payload, trailer
from relet.job.payload import MAX_BYTES, encode_hook, refuse
from relet.job.roundtrip import equal, find_difference, is_record
from relet.job.type_hints import CheckLevel, decode_hook


def encode_by_name(arguments: Mapping[str, Any], *, task: str, max_bytes: int = MAX_BYTES) -> str:
    """Encode a dictionary of arguments as a job's JSON payload, without needing the task's code.

    The types are checked later, by the worker that has the code. That worker cannot notice if the JSON of a dataclass
    or model has lost or changed a field, so such a value is refused here. Raises `PayloadError`.
    """
    text = payload.encode_by_name(arguments, task=task, max_bytes=max_bytes)
    # Only values that are not plain JSON, such as dataclasses, can lose fields and need a closer check.
    if not equal(msgspec.json.decode(text), arguments):
        for name, value in arguments.items():
            problem = _find_altered_record(value, name)
            if problem:
                refuse(f"the arguments of task {task!r}", *problem)
    elif not any(isinstance(value, trailer.Carrier) for value in arguments.values()):
        return text
    return trailer.attach(text, trailer.collect(dict(arguments), with_bytes=True))


def encode_event(event: str, value: object, *, max_bytes: int) -> str:
    """Encode the value of an event as JSON, with the same checks as `encode_by_name`. Raises `PayloadError`."""
    subject = f"the value of event {event!r}"
    text = payload.encode(value, subject, max_bytes=max_bytes)
    if equal(msgspec.json.decode(text), value) and not isinstance(value, trailer.Carrier):
        return text
    if problem := _find_altered_record(value, ""):
        refuse(subject, *problem)
    return trailer.attach(text, trailer.collect(value, with_bytes=True))


def _find_altered_record(value: Any, path: str) -> tuple[str, str] | None:
    """Find a dataclass or model in `value` that changes in a JSON round trip.

    Return its path and the problem, or None.
    """
    if isinstance(value, dict):
        members: Iterable[tuple[str, Any]] = (
            (f"{path}.{key}" if path else str(key), member) for key, member in cast("dict[Any, Any]", value).items()
        )
    elif isinstance(value, list | tuple | set | frozenset):
        members = ((f"{path}[{n}]", member) for n, member in enumerate(cast("list[Any]", value)))
    else:
        return _check_record_roundtrip(value, path) if is_record(value) else None
    return next(
        (problem for member_path, member in members if (problem := _find_altered_record(member, member_path))), None
    )


def _check_record_roundtrip(value: Any, path: str) -> tuple[str, str] | None:
    try:
        received = msgspec.json.decode(
            msgspec.json.encode(value, enc_hook=encode_hook), type=cast("type[Any]", type(value)), dec_hook=decode_hook
        )
    except (TypeError, ValueError, RecursionError, NameError, AttributeError):
        return None  # JSON cannot be decoded into this class, so the round trip cannot be checked.
    return find_difference(value, received, path, level=CheckLevel.VALUE)
