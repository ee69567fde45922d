"""Check the constraints that pydantic adds to an ordinary type hint, as in `PositiveInt` or `Field(le=100)`.

msgspec still converts such a value, so a constraint changes neither its stored form nor what the task receives.
"""

from __future__ import annotations

from collections.abc import Mapping
from inspect import Parameter
from typing import Any, cast

from relet.codec.payload import NOTHING_WRITTEN, refuse
from relet.codec.pydantic_types import AdaptedHint, constraint_validator
from relet.codec.type_hints import adapted_if_needed


class Constraints:
    """The constraints of named values, such as a task's arguments. It is false if there are none."""

    def __init__(self, hints: Mapping[str, Any]) -> None:
        self._validators = {
            name: validate
            for name, hint in hints.items()
            # Pydantic has already validated a value that it has decoded.
            if (validate := constraint_validator(hint)) and not isinstance(adapted_if_needed(hint), AdaptedHint)
        }

    def __bool__(self) -> bool:
        return bool(self._validators)

    def check(self, values: Mapping[str, Any], subject: str, consequence: str = NOTHING_WRITTEN) -> None:
        """Raise PayloadError for the first value that breaks a constraint. It omits the value, which may be secret."""
        for name, validate in self._validators.items():
            try:
                if name in values:
                    validate(values[name])
            except ValueError as error:
                first = cast("Any", error).errors(include_input=False)[0]
                path = ".".join(filter(None, (name, *map(str, first["loc"][1:]))))
                refuse(subject, path, first["msg"], consequence=consequence)


def whole_hint(parameter: Parameter) -> Any:
    """Return the hint of everything that a parameter receives, which for `*args` and `**kwargs` is a container."""
    item = parameter.annotation
    if parameter.kind is parameter.VAR_POSITIONAL:
        return list[item]
    return dict[str, item] if parameter.kind is parameter.VAR_KEYWORD else item
