"""Imitates a library's release in which a name has changed."""

import sys
from importlib import import_module
from inspect import getattr_static
from operator import attrgetter
from typing import Any


def hide_from_relet(name: str) -> None:
    """Make "module:attribute" missing for Relet's code. The library itself goes on working, as after a rename."""
    module, _, path = name.partition(":")
    owner_path, _, attribute = path.rpartition(".")
    owner: Any = attrgetter(owner_path)(import_module(module)) if owner_path else import_module(module)
    value = getattr_static(owner, attribute)  # This fails if the installed version already lacks the name.

    def refuse_relet() -> None:
        if sys._getframe(2).f_globals["__name__"].startswith("relet."):
            raise AttributeError(f"no attribute {attribute!r}")

    class HiddenInClass:
        def __get__(self, instance: object, kind: type) -> object:
            refuse_relet()
            return value.__get__(instance, kind) if hasattr(value, "__get__") else value

    def get_attribute(self: object, wanted: str) -> object:
        if wanted == attribute:
            refuse_relet()
        return usual_class.__getattribute__(self, wanted)

    if isinstance(owner, type):
        setattr(owner, attribute, HiddenInClass())
    else:
        usual_class = type(owner)
        owner.__class__ = type(usual_class.__name__, (usual_class,), {"__getattribute__": get_attribute})
