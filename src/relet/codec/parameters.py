"""Convert between a task's Python parameters and the JSON object in which a job's arguments are stored.

In a chain of jobs, the result of the previous job becomes the first argument of the next. That result does not exist
yet when the next job is enqueued, so the job is stored without its first argument. The job's option `input` says which
parent jobs supply the argument. The worker adds their results to the stored arguments before it decodes them.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from relet.codec import trailer
from relet.codec.details import Details
from relet.codec.pydantic_types import AdaptedHint
from relet.codec.type_hints import UNTYPED, HintError, adapted_if_needed, required_checks, with_int64_bounds
from relet.errors import DefinitionError

_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_INJECTION_MARKERS = ("Provide", "Provider", "Closing", "Depends", "Dependant")
"""The classes with which dependency-injector and FastDepends mark a parameter inside `Annotated`."""


class CallPlan(msgspec.Struct, frozen=True):
    """A precomputed plan for passing decoded arguments to the task's function."""

    positional: tuple[inspect.Parameter, ...]
    var_positional: str | None
    var_keyword: str | None
    is_direct: bool
    """Whether the task's arguments can be passed unchanged to the msgspec struct that serializes them."""
    is_flat: bool
    """Whether every parameter of the task's function is positional and required."""

    @classmethod
    def of(cls, signature: inspect.Signature) -> CallPlan:
        parameters = signature.parameters.values()
        kinds = {p.kind: p.name for p in parameters}
        positional = tuple(p for p in parameters if p.kind in _POSITIONAL)
        rest = kinds.get(inspect.Parameter.VAR_POSITIONAL)
        named = kinds.get(inspect.Parameter.VAR_KEYWORD)
        return cls(
            positional=positional,
            var_positional=rest,
            var_keyword=named,
            is_direct=not (rest or named) and inspect.Parameter.POSITIONAL_ONLY not in kinds,
            is_flat=len(positional) == len(parameters) and all(p.default is p.empty for p in positional),
        )

    def spread(self, record: Struct) -> tuple[tuple[Any, ...], dict[str, Any]]:
        given = passed_arguments(record)
        rest = given.pop(self.var_positional, ()) if self.var_positional else ()
        named: dict[str, Any] = given.pop(self.var_keyword, {}) if self.var_keyword else {}
        args = [given.pop(p.name, p.default) for p in self.positional[: self._positional_count(given, bool(rest))]]
        return (*args, *rest), given | named

    def _positional_count(self, given: Mapping[str, Any], has_rest: bool) -> int:
        """Return how many arguments to pass to the task's function by position rather than by keyword.

        Arguments are passed by position up to the first omitted one. For example, if `f(a, b=0, c=0)` gets only `a` and
        `c`, the call is `f(a, c=c)` and the result is 1. There are two exceptions:

        - A positional-only argument is always passed by position.
        - If there are values for `*args` (`has_rest`), every parameter before `*args` is passed by position.
        """
        if has_rest:
            return len(self.positional)
        count = 0
        for n, parameter in enumerate(self.positional):
            is_given = parameter.name in given
            if is_given and (n == count or parameter.kind is parameter.POSITIONAL_ONLY):
                count = n + 1
        return count


def passed_arguments(record: Struct) -> dict[str, Any]:
    """Return the arguments that the caller passed, by parameter name."""
    return {name: value for name, value in msgspec.structs.asdict(record).items() if value is not UNSET}


def injected_parameters(signature: inspect.Signature) -> dict[str, str]:
    """Return the parameters whose values are not stored with a job, each with the reason. A caller cannot pass them.

    Either a dependency injection library fills them in, or they have a default and a type that JSON cannot represent.
    """
    parameters = signature.parameters.values()
    # With `*args`, every parameter before it must be passed by position, so none of them can be left out.
    has_rest = any(p.kind is p.VAR_POSITIONAL for p in parameters)
    reasons = {
        p.name: _why_injected(p)
        for p in parameters
        if p.kind is p.KEYWORD_ONLY or (p.kind is p.POSITIONAL_OR_KEYWORD and not has_rest)
    }
    return {name: reason for name, reason in reasons.items() if reason}


def _why_injected(parameter: inspect.Parameter) -> str:
    if parameter.default is parameter.empty:
        markers = get_args(parameter.annotation)[1:] if get_origin(parameter.annotation) is Annotated else ()
        is_marked = any(type(marker).__name__ in _INJECTION_MARKERS for marker in markers)
        return "it is injected when the task runs" if is_marked else ""
    try:
        required_checks(parameter.annotation)
    except HintError as flaw:
        return str(flaw)
    return ""


def payload_signature(signature: inspect.Signature, skip_first: bool, leave_out: Collection[str]) -> inspect.Signature:
    """Return the task's signature with only the parameters whose arguments are stored with a job.

    `skip_first` removes the first parameter, which is the `Context`. `leave_out` names the parameters to remove because
    their values are injected at run time. If one of those is positional, the parameters after it become keyword-only.
    """
    carried: list[inspect.Parameter] = []
    gap = False
    for parameter in list(signature.parameters.values())[1 if skip_first else 0 :]:
        if parameter.name in leave_out:
            gap = gap or parameter.kind in _POSITIONAL
        elif gap and parameter.kind in _POSITIONAL:
            carried.append(parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY))
        else:
            carried.append(parameter)
    carried.sort(key=lambda p: p.kind)
    return signature.replace(parameters=carried, return_annotation=signature.empty)


def arguments_struct(task: str, signature: inspect.Signature) -> type[Struct]:
    """Build a struct with one field per parameter, so that msgspec binds, encodes and decodes arguments in C."""
    parameters = signature.parameters.values()
    try:
        positional = msgspec.defstruct(
            "Arguments", [_struct_field(p) for p in parameters if p.kind in _POSITIONAL], forbid_unknown_fields=True
        )
        return msgspec.defstruct(
            "Arguments",
            [_struct_field(p) for p in parameters if p.kind not in _POSITIONAL],
            bases=(positional,),
            kw_only=True,
            forbid_unknown_fields=True,
        )
    except (TypeError, ValueError, RuntimeError) as error:
        advice = "rename parameters that begin with two underscores"
        raise DefinitionError(f"task {task!r}: its parameters are not supported ({error}); {advice}.") from None


def _struct_field(parameter: inspect.Parameter) -> tuple[str, Any] | tuple[str, Any, Any]:
    hint = decoder_type(parameter.annotation)
    if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
        item: Any = hint.hint if isinstance(hint, AdaptedHint) else hint
        items: Any = list[item] if parameter.kind is parameter.VAR_POSITIONAL else dict[str, item]
        return parameter.name, Union[decoder_type(items), UnsetType], UNSET  # noqa: UP007  the union is built at run time
    if parameter.default is parameter.empty:
        return parameter.name, hint
    return parameter.name, Union[hint, UnsetType], UNSET  # noqa: UP007  the union is built at run time


def adapted_fields(record: type[Struct]) -> dict[str, AdaptedHint]:
    """Return the parameters that pydantic converts, given the result of `arguments_struct`."""
    hints = {field.name: (get_args(field.type) or [field.type])[0] for field in msgspec.structs.fields(record)}
    return {name: hint for name, hint in hints.items() if isinstance(hint, AdaptedHint)}


def decoder_type(hint: Any) -> Any:
    """Return the type to pass to msgspec's decoder for values with this type hint."""
    return Any if any(hint is bare for bare in UNTYPED) else adapted_if_needed(with_int64_bounds(hint))


def binding_error(signature: inspect.Signature, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
    """Return Python's own error message for arguments that do not fit the signature, or an empty string."""
    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        return str(error)
    return ""


# ── The input of a job in a chain ──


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

    `shape` selects the results, and the task's `first` parameter receives them. If that parameter is `*args`, they are
    inserted at its front. An ordinary parameter keeps a value that an operator has already given it. Raises IndexError
    if a result is missing.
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
