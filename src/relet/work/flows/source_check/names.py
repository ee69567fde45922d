"""Look up what a name in the application's source refers to, without running any of the application's code.

An object may be a lazy proxy, which connects to a service when it is touched. So only its type is asked, never
`isinstance` or `getattr`.
"""

from __future__ import annotations

import ast
import builtins
import sys
import sysconfig
from collections import ChainMap
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from inspect import getattr_static
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, cast

from relet.app import App
from relet.app.tasks.task import Task
from relet.work.flows.source_check.rules import Rule, Site, rule_for_call

Definition = ast.FunctionDef | ast.AsyncFunctionDef
NO_OBJECT: Any = object()
_LIBRARY_FOLDERS = tuple(sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib"))


@dataclass(frozen=True, eq=False)
class Origin:
    """One execution of a call whose result differs between replays, such as `uuid4()`."""

    site: Site


@dataclass(frozen=True, eq=False)
class Value:
    """What is known of an expression."""

    name: str = ""
    """The dotted name that the rules match."""
    obj: Any = NO_OBJECT
    """The real object, or the class of an instance that the flow creates."""
    origin: Origin | None = None
    owner: Value | None = None
    """The value of which this is an attribute, such as the `self` of a method."""
    fields: dict[str, Value] | None = None
    """The known parts of an instance, a list or a dictionary that the flow creates. Keys are in lower case."""
    closure: tuple[Definition | ast.Lambda, ChainMap[str, Value]] | None = None
    """The source of a nested function, and the variables around it."""
    unawaited: Site | None = None
    changed_by_step: Site | None = None

    @property
    def is_flag(self) -> bool:
        """Whether this is known to be True, False or None, as in a helper that is called with `commit=False`."""
        return self.obj is None or is_a(self.obj, bool)

    @property
    def origin_of_parts(self) -> Origin | None:
        """The origin of an attribute or an item. One changing item of a dictionary says nothing about the others."""
        return self.origin if self.fields is None else None


UNKNOWN = Value()


def one_of(values: Sequence[Value]) -> Value:
    """Return what is certain about an expression that may have any of these values."""
    if len(set(values)) < 2:
        return values[0] if values else UNKNOWN
    kinds = {(value.name, id(value.obj), id(value.owner and value.owner.obj), id(value.closure)) for value in values}
    fields = next((value.fields for value in values if value.fields), None)
    common = values[0] if len(kinds) == 1 else Value(fields=fields)
    return replace(common, origin=values[0].origin if all(value.origin for value in values) else None)


def is_a(obj: object, kind: Any) -> bool:
    return issubclass(type(obj), kind)


def unwrapped(fn: Any) -> Any:
    """Return the function inside decorators that use `functools.wraps`."""
    while is_a(fn, FunctionType) and hasattr(fn, "__wrapped__"):
        fn = fn.__wrapped__
    return fn


class Names:
    """Turns real objects into values, and tells the code of one flow's application from that of libraries."""

    def __init__(self, flow_module: str) -> None:
        self._package = flow_module.partition(".")[0]

    def is_own(self, obj: Any) -> bool:
        """Return whether this is a function or a class of the application."""
        if not is_a(obj, FunctionType | type):
            return False
        module = str(obj.__module__)
        package = module.partition(".")[0]
        file = getattr_static(sys.modules.get(module), "__file__", None)
        is_library = not file or package == "relet" or file.startswith(_LIBRARY_FOLDERS) or "-packages" in file
        return package == self._package or not is_library

    def of(self, obj: Any) -> Value:
        """Describe a real object."""
        if is_a(obj, Task | App):
            return Value("task" if is_a(obj, Task) else "app", obj)
        if is_a(obj, ModuleType):
            return Value(str(getattr_static(obj, "__name__", "")), obj)
        if is_a(obj, MethodType | BuiltinFunctionType) and type(obj.__self__).__module__ == "random":
            return Value(f"random.{obj.__name__}")
        if is_a(obj, MethodType):
            return replace(self.of(obj.__func__), owner=self.of(obj.__self__))
        if is_a(obj, FunctionType | BuiltinFunctionType):
            return Value(f"{obj.__module__}.{obj.__qualname__}", obj)
        kind: Any = obj if is_a(obj, type) else cast("Any", type(obj))
        base = next(base for base in kind.__mro__ if not self.is_own(base))
        return Value(f"{base.__module__}.{base.__name__}{'' if kind is obj else '()'}", obj)

    def outside(self, fn: FunctionType, name: str) -> Value:
        """Look up a name in a function's closure, its module or the built-ins. Its own variables are unknown."""
        code = fn.__code__
        with suppress(KeyError, ValueError):
            if name in code.co_freevars:
                return self.of((fn.__closure__ or ())[code.co_freevars.index(name)].cell_contents)
            if name not in code.co_varnames + code.co_cellvars:
                return self.of(fn.__globals__[name] if name in fn.__globals__ else vars(builtins)[name])
        return UNKNOWN

    def module(self, name: str) -> Value:
        """Describe a module without importing it."""
        return self.of(sys.modules[name]) if sys.modules.get(name) is not None else Value(name)

    def attribute(self, owner: Value, name: str) -> Value:
        if owner.fields and name in owner.fields:
            return owner.fields[name]
        by_name = Value(owner.name and f"{owner.name}.{name}", origin=owner.origin_of_parts, owner=owner)
        obj = NO_OBJECT if owner.obj is NO_OBJECT else getattr_static(owner.obj, name, NO_OBJECT)
        # A model's `save` is an effect even if the application overrides it.
        if obj is NO_OBJECT or owner.name in ("task", "app") or rule_for_call(by_name.name) is Rule.EFFECT:
            return by_name
        if is_a(owner.obj, ModuleType):
            return self.of(obj)
        fn = obj.__func__ if is_a(obj, staticmethod | classmethod) else obj
        if is_a(fn, FunctionType) and self.is_own(fn):
            is_instance = owner.fields is not None or not is_a(owner.obj, type)
            is_bound = is_a(obj, classmethod) or (fn is obj and is_instance)
            return replace(self.of(fn), owner=owner if is_bound else None)
        is_descriptor = getattr_static(cast("Any", type(obj)), "__get__", None) is not None
        return by_name if is_descriptor else self.of(obj)
