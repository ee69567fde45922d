"""Hash the arguments of a flow's calls, so that a replay can tell whether a call is the one that it has saved."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence, Sized
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b
from types import CodeType, FunctionType, ModuleType
from typing import Any, cast

import msgspec

from relet.app.tasks.task import AnyTask, Call

_CONSTANTS = (str, int, float, Decimal, Enum)


class Digester:
    """Hashes the arguments of one flow. The order of sets and dictionaries makes no difference.

    Digests are not encrypted, so the setting `hash_key` keeps arguments from being guessed. A digest is odd if a key was
    used. A flow that began before the key was set can therefore go on without it.
    """

    def __init__(self, job_id: bytes, hash_key: str) -> None:
        self._prefix = job_id + hash_key.encode()
        self._last_bit = int(bool(hash_key))

    @staticmethod
    def is_keyed(digest: int) -> bool:
        return bool(digest & 1)

    def of_call(self, call: Call[Any]) -> int:
        return self.of(arguments_of(call.task, call.args, call.kwargs))

    def of(self, *values: object) -> int:
        """Return the digest of these values, or 0 if they have no stable form."""
        try:
            data = self._prefix + _encode(values)
        except Exception:  # noqa: BLE001  a step may take any object, whose own methods may raise anything
            return 0
        return int.from_bytes(blake2b(data, digest_size=7).digest()) << 1 | self._last_bit


def arguments_of(task: AnyTask | None, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, object]:
    """Return a call's arguments by position, so that a deploy may pass them by name, or add a field with a default."""
    given = {str(position): _without_defaults(value) for position, value in enumerate(args)}
    if kwargs:
        names = [] if task is None else [*task._codec.signature.parameters]
        for name, value in kwargs.items():
            given[str(names.index(name)) if name in names else name] = _without_defaults(value)
    return given


def _without_defaults(value: object) -> object:
    if (defaults := _defaults_of(type(value))) is None:
        return value
    fields = ((name, getattr(value, name, None), default) for name, default in defaults.items())
    return {
        name: _without_defaults(field)
        for name, field, default in fields
        if type(field) is not type(default) or field != default
    }


@lru_cache(1000)
def _defaults_of(kind: type[Any]) -> dict[str, object] | None:
    """Return the default of each field of a dataclass or a Struct, or None for any other class."""
    if not (dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct)):
        return None
    fields: Sequence[Any] = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else msgspec.structs.fields(kind)
    return {
        field.name: field.default_factory() if field.default_factory in (list, dict, set) else field.default
        for field in fields
    }


def _stable_form(value: Any) -> object:
    """Return what identifies an object in every process. For a client or a connection, that is only its class."""
    kind = cast("type[Any]", type(value))
    if hasattr(kind, "model_dump"):
        return value.model_dump(exclude_defaults=True)
    if (row_id := getattr(value, "__dict__", {}).get("id")) is not None:  # The other fields of an ORM's row may change.
        return kind.__name__, row_id
    return kind.__name__ if kind.__str__ is object.__str__ else str(value)


_ENCODER = msgspec.json.Encoder(order="deterministic", enc_hook=_stable_form)


def _encode(values: object) -> bytes:
    try:
        return _ENCODER.encode(values)
    except TypeError:  # The encoder sorts only keys that are text. Converting first takes four times as long.
        return _ENCODER.encode(msgspec.to_builtins(values, order="deterministic", str_keys=True, enc_hook=_stable_form))


def inputs_of(step: Callable[..., Any], flow: CodeType) -> object:
    """Return what stands for the arguments of a step that is no task, or None if nothing does.

    That is the arguments of a `partial`, or the variables that a lambda or a function inside the flow has captured.
    """
    if isinstance(step, partial):
        bound = cast("partial[Any]", step)
        return bound.args, bound.keywords
    if not isinstance(step, FunctionType):
        return None
    is_in_flow = step.__code__.co_qualname.startswith(flow.co_qualname + ".")
    if not (is_in_flow or step.__name__ == "<lambda>"):
        return None
    captured: dict[str, object] = {}
    for name, cell in zip(step.__code__.co_freevars, step.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            value: object = cell.cell_contents
            # A variable from outside the flow may hold the effects of its steps, as a test's list does.
            if name not in flow.co_freevars and (is_in_flow or not isinstance(value, list | set | dict)):
                captured[name] = len(cast("Sized", value)) if isinstance(value, list | set) else value
    return step.__defaults__, captured


def globals_of(step: object) -> dict[str, object]:
    """Return the module-level constants and settings that a lambda names, and the class of each other object, such as a client.

    No property is evaluated, because that could have an effect.
    """
    if not (isinstance(step, FunctionType) and step.__name__ == "<lambda>"):
        return {}
    names = step.__code__.co_names
    found: dict[str, object] = {}
    for name in step.__globals__.keys() & names:
        value: object = step.__globals__[name]
        kind = type(value)
        if issubclass(kind, _CONSTANTS):
            found[name] = value
        elif issubclass(kind, ModuleType | type) or hasattr(kind, "model_dump") or dataclasses.is_dataclass(kind):
            fields: Mapping[str, object] = getattr(value, "__dict__", {})
            found |= {
                f"{name}.{field}": fields[field] for field in names if issubclass(type(fields.get(field)), _CONSTANTS)
            }
        elif not callable(value):
            found[name] = kind.__name__
    return found
