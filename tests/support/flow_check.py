"""Runs `relet flows check` on an app that a test has built."""

import sys
from collections.abc import Generator
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from types import SimpleNamespace

import pytest

from relet import App
from tests.support.commands import Exit, command_json, run_command


@contextmanager
def _importable(app: App) -> Generator[str]:
    module = module_from_spec(ModuleSpec("checked_app", None))
    vars(module)["app"] = app
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("RELET_URL", raising=False)
        patch.setitem(sys.modules, module.__name__, module)
        patch.setattr(sys, "path", sys.path.copy())  # The command adds the working directory.
        yield "checked_app:app"


def run_check(app: App) -> int:
    """Run the command and return its exit status. Its output is left to `capsys`."""
    with _importable(app) as name:
        return run_command("flows", "check", "-A", name)


def check_flows(app: App, task: str = "") -> list[SimpleNamespace]:
    """Return the flows that the command lists, with their JSON fields as attributes and tuples in place of lists."""
    only = ["--task", task] if task else []
    with _importable(app) as name:
        answer = command_json("flows", "check", "-A", name, *only, statuses=(Exit.OK, Exit.UNHEALTHY))
    return [
        SimpleNamespace(**{name: tuple(value) if isinstance(value, list) else value for name, value in flow.items()})
        for flow in answer["flows"]
    ]
