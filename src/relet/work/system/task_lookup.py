"""Find a task in a child process by the module and qualified name of its function."""

from __future__ import annotations

import runpy
import sys
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from importlib.util import find_spec
from types import ModuleType
from typing import Any, NamedTuple, cast

from relet.app import App
from relet.app.adapter import Adapter, AppLocation, adapter_of, load_adapter
from relet.app.tasks.task import AnyTask, Task
from relet.errors import DefinitionError, UsageError
from relet.runtime.platform.processes import HAS_POSIX_PROCESSES, refusal
from relet.work.system.app_import import import_app_module
from relet.work.system.child_hooks import AppSource, LoadedHooks, load_hooks, try_import

IMPORTING: ContextVar[bool] = ContextVar("relet_importing", default=False)
"""True while a child process imports its task's module.

Starting a worker is refused during that time, because every child process would otherwise start one.
"""


def refuse_while_importing() -> None:
    """Raise UsageError if a task's module tries to start a worker while a child process is importing that module."""
    if IMPORTING.get():
        raise UsageError(
            "A worker was started while a child process imported this module to run one of its tasks. Nothing was started. "
            'Start the worker only under: if __name__ == "__main__":'
        )


class MainModule(NamedTuple):
    """Identifies the worker's `__main__` module, by its name (for `python -m`) or by its file.

    If both fields are empty, a child process cannot load that module.
    """

    module: str
    file: str


def current_main_module() -> MainModule:
    """Return the name or file of this process's main module."""
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return MainModule(str(spec.name), "")
    return MainModule("", str(getattr(main, "__file__", "") or ""))


def import_location(task: AnyTask) -> tuple[str, str] | None:
    """Return the module and qualified name by which a child process can import a task, or None if it cannot."""
    if not HAS_POSIX_PROCESSES:
        return None
    if task._spec.is_adapted:
        return adapter_of_task(task).location
    module = getattr(task.fn, "__module__", None)
    qualname = getattr(task.fn, "__qualname__", None)
    if not module or not qualname or "<locals>" in qualname or "<lambda>" in qualname:
        return None
    if module == "__main__" and current_main_module() == MainModule("", ""):
        return None
    return module, qualname


def check_tasks(tasks: Iterable[AnyTask]) -> None:
    """Raise DefinitionError if a task has `executor="process"` but cannot run in a child process."""
    for task in tasks:
        if task._spec.executor != "process":
            continue
        if reason_and_advice := refusal("executor='process'", "give the task executor='thread' there"):
            raise DefinitionError(f"Task {task.name!r} cannot run on this platform: {reason_and_advice}")
        if import_location(task) is None:
            raise DefinitionError(
                f"task {task.name!r}: a child process cannot import its function, because it is defined inside "
                "another function or in a main module without a file. "
                "Declare it at the top level of a module, or use executor='thread'."
            )


class FoundTask(NamedTuple):
    """A task that a child process has imported, and the result of loading the worker's hooks."""

    task: AnyTask
    hooks: LoadedHooks


def find_task(main: MainModule, source: AppSource, module: str, qualname: str, name: str) -> FoundTask:
    """Import a task and the worker's hooks.

    Errors from the import of the task's own module propagate, and a missing task raises DefinitionError.
    """
    token = IMPORTING.set(True)
    try:
        task = _find_in_own_module(main, module, qualname, name) or _find_in_application(source, name)
        if task is not None:
            return FoundTask(task, load_hooks(task._hooks, source))
    finally:
        IMPORTING.reset(token)
    raise DefinitionError(
        f"task {name!r} was not found in module {module!r}, which a child process has imported to run it. Declare the task at "
        "the top level of its module, so that it exists in every process that imports the module."
    )


def _find_in_own_module(main: MainModule, module: str, qualname: str, name: str) -> AnyTask | None:
    task_module = _rerun_main(main) if module == "__main__" else import_app_module(module)
    target: Any = task_module
    for part in qualname.split("."):
        target = getattr(target, part, None)
    if (adapter_of(target) or isinstance(target, App)) and (
        adapter := load_adapter(target, AppLocation(module, qualname))
    ):
        adapter.prepare_fork()
        target = adapter.get_app()
    return _first_task([target, *vars(task_module).values()], name)


def _find_in_application(source: AppSource, name: str) -> AnyTask | None:
    """Find a task that the application has made of another module's function, as in `app.task(reports.build)`."""
    for module in source.modules:
        if try_import(module):
            continue
        values: list[object] = [*vars(sys.modules[module]).values()]
        # Check the type alone, because a proxy such as Flask's `request` raises for any attribute.
        if task := _first_task([value for value in values if issubclass(type(value), App)], name):
            return task
    return None


def _first_task(values: Iterable[Any], name: str) -> AnyTask | None:
    return next((task for value in values if (task := _task_in(value, name)) is not None), None)


def prepare_adapter(task: AnyTask) -> None:
    """Let the adapter set up this child process, if the task belongs to another library."""
    if task._spec.is_adapted:
        adapter_of_task(task).prepare_child()


def adapter_of_task(task: AnyTask) -> Adapter:
    """Return the adapter that has declared a task of another library."""
    return cast("Any", task.app)._adapter


def _task_in(value: Any, name: str) -> AnyTask | None:
    """Find the task called `name`, starting from an object in an imported module. Return None if there is none.

    `value` may be that task itself, an app that has the task, or another task of such an app.
    """
    if getattr(value, "name", None) == name and hasattr(value, "_codec") and hasattr(value, "fn"):
        return cast("AnyTask", value)
    # Search the app's tasks too. Relet generates the task that undoes a flow, so that task cannot be imported.
    is_task = issubclass(type(value), Task)
    tasks = getattr(value.app if is_task else value, "tasks", None)
    return cast("Mapping[str, AnyTask]", tasks).get(name) if isinstance(tasks, Mapping) else None


def _rerun_main(main: MainModule) -> ModuleType:
    """Run the worker's main module again as `__mp_main__`, as multiprocessing does, to skip its `__main__` block."""
    loaded = sys.modules.get("__mp_main__")
    if loaded is not None:
        return loaded
    # In a child process that runs jobs, `__main__` is Relet's launcher script and not the user's program.
    # Point `__main__` at the worker's main module, because task names are derived from it.
    current_main = sys.modules["__main__"]
    current_main.__spec__ = find_spec(main.module) if main.module else None
    current_main.__file__ = main.file or None
    module = ModuleType("__mp_main__")
    if main.module:
        module.__dict__.update(runpy.run_module(main.module, run_name="__mp_main__", alter_sys=True))
    else:
        module.__dict__.update(runpy.run_path(main.file, run_name="__mp_main__"))
    sys.modules["__main__"] = sys.modules["__mp_main__"] = module
    return module
