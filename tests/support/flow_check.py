"""Runs `relet flows check` on an app that a test has built."""

import sys
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from types import SimpleNamespace

import pytest

from relet import App
from tests.support.commands import Exit, command_json


def check_flows(app: App, task: str = "") -> list[SimpleNamespace]:
    """Return the flows that the command lists, with their JSON fields as attributes and tuples in place of lists."""
    only = ["--task", task] if task else []
    module = module_from_spec(ModuleSpec("checked_app", None))
    vars(module)["app"] = app
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("RELET_URL", raising=False)
        patch.setitem(sys.modules, module.__name__, module)
        patch.setattr(sys, "path", sys.path.copy())  # The command adds the working directory.
        answer = command_json("flows", "check", "-A", "checked_app:app", *only, statuses=(Exit.OK, Exit.UNHEALTHY))
    return [
        SimpleNamespace(**{name: tuple(value) if isinstance(value, list) else value for name, value in flow.items()})
        for flow in answer["flows"]
    ]
