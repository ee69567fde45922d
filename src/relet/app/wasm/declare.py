"""`@app.wasm`: declare a task that is implemented by a WebAssembly module."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack

from relet.app.tasks.awaitables import is_async
from relet.app.tasks.declare import TaskDecorator, TaskMixin
from relet.app.tasks.hooks import Hook
from relet.app.tasks.options import TaskOptions, check_option_names
from relet.app.tasks.task import AnyTask
from relet.errors import DefinitionError, ModuleFailed, UsageError
from relet.formats.duration import to_bytes
from relet.logs import get_logger
from relet.runtime.forksafe import cached_property

if TYPE_CHECKING:
    from relet.app.wasm.command import ModuleCommand

DEFAULT_MEMORY = "256M"


class WasmMixin(TaskMixin):
    """The part of `App` that declares WebAssembly tasks."""

    def wasm(
        self,
        path: str | Path,
        /,
        *,
        name: str | None = None,
        fuel: int | None = None,
        tasks: Sequence[AnyTask] = (),
        **given: Unpack[TaskOptions],
    ) -> TaskDecorator:
        """Declare a task that runs a WebAssembly (WASI) module or component.

            @app.wasm("words.wasm", memory="64M", fuel=10**10, timeout="10s")
            def count(text: str, top: int = 3) -> Counts: ...

        The decorated function only provides the task's name and signature, and its body never runs. The module reads
        the arguments from stdin as one JSON object, and writes the result to stdout.

        - `path`: the module's file, relative to the file of the decorated function.
        - `memory`: the module's memory limit, "256M" by default.
        - `fuel`: how many instructions the module may run. By default there is no limit.
        - `tasks`: the tasks that the module may call if it is a flow (a durable workflow). It can run them as steps, as
          jobs, or to undo a step. To declare a flow, make `flow: Flow` the function's first parameter.

        The WebAssembly file and the extra `relet[wasm]` must be installed where the workers run. A process that only
        enqueues the task needs neither.

        Raises DefinitionError for an invalid declaration.
        """
        check_option_names("app.wasm()", TaskOptions, given)
        if given.get("stall_timeout") is not None:
            raise DefinitionError("app.wasm(): a module cannot report progress, so use timeout, not stall_timeout.")
        limits = _parse_limits(path, given.pop("memory", DEFAULT_MEMORY), fuel)

        def declare(stub: Callable[..., Any]) -> Any:
            if is_async(stub):
                raise DefinitionError(
                    f"{stub.__name__} is implemented by a WebAssembly module. Declare it with def, not async def."
                )

            @functools.wraps(stub)
            def run(*args: Any, **kwargs: Any) -> Any:
                return body.run(args, kwargs)

            task = self._declare(run, name, given)
            body = _WasmTaskBody(
                task, Path(inspect.getfile(stub)).absolute().parent / path, limits, _tasks_by_function_name(task, tasks)
            )
            self._hooks.workers.append(Hook(body.compile_ahead, "worker"))
            return task

        return declare


def _parse_limits(path: object, memory: int | str, fuel: int | None) -> tuple[int, int | None]:
    """Validate the arguments of `app.wasm`, and return the memory limit in bytes and the fuel (instruction) limit."""
    if callable(path):
        raise DefinitionError('app.wasm needs the path of the module: @app.wasm("words.wasm").')
    if fuel is not None and (type(fuel) is not int or not 0 < fuel < 2**63):
        raise DefinitionError(
            f"app.wasm(): fuel={fuel!r} is not a valid limit on instructions; give a positive integer, such as 10**10."
        )
    try:
        return to_bytes(memory, name="memory"), fuel
    except UsageError as error:
        raise DefinitionError(f"app.wasm() has an invalid memory limit: {error}") from None


def _tasks_by_function_name(task: AnyTask, tasks: Sequence[AnyTask]) -> dict[str, AnyTask]:
    """Return the tasks that the flow may call, by their function's name, which is also a step's default name."""
    if tasks and not task._spec.flow:
        raise DefinitionError(
            f"task {task.name!r}: a WebAssembly module can call the tasks in tasks= only if it runs as a flow. "
            "Give the function a first parameter `flow: Flow`, or remove tasks=."
        )
    callable_tasks = {each.fn.__name__: each for each in tasks if hasattr(each, "fn")}
    if len(callable_tasks) < len(tasks):
        raise DefinitionError(
            f"task {task.name!r}: an entry in tasks= is not a task, or two entries have the same function name. "
            "List only tasks, and give their functions different names."
        )
    return callable_tasks


class _WasmTaskBody:
    """The implementation of a WebAssembly task.

    It loads wasmtime and the module at first use, because a process that only enqueues needs neither.
    """

    def __init__(
        self, task: AnyTask, path: Path, limits: tuple[int, int | None], callable_tasks: dict[str, AnyTask]
    ) -> None:
        self._task = task
        self._path = path
        self._limits = limits
        self._callable_tasks = callable_tasks

    @cached_property
    def _command(self) -> ModuleCommand:
        if find_spec("wasmtime") is None:
            raise ModuleFailed(f"Running {self._path.name} needs wasmtime. Next: pip install 'relet[wasm]'")
        from relet.app.wasm.command import ModuleCommand
        from relet.app.wasm.sandbox import Limits

        if self._task._spec.flow:
            from relet.app.wasm.flow import DurableCommand

            return DurableCommand(self._path, Limits(*self._limits), self._task._codec, self._callable_tasks)
        return ModuleCommand(self._path, Limits(*self._limits), self._task._codec)

    def compile_ahead(self) -> Iterator[None]:
        """Compile the module when a worker starts, so that compiling does not count against the first job's timeout."""
        try:
            self._command.compile()
        except ModuleFailed as error:  # Only warn, because this worker may serve other queues and never run the task.
            get_logger("relet.wasm").warning("jobs of %s will fail on this worker. %s", self._task.name, error)
        yield

    def run(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        task = self._task
        ctx, *rest = args if task._takes_context else (task.app._direct_call_context(task.name, ""), *args)
        bound = task._codec.signature.bind(*rest, **kwargs)
        bound.apply_defaults()  # Pass default values explicitly, because the module cannot see the Python signature.
        return self._command.run(ctx, task._codec.encode_args(bound.args, bound.kwargs))
