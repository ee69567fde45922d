"""Record the asyncio tasks and threads that async runs start on an event loop (see `runs/branches.py`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent import futures
from typing import Any

from relet.introspection.asyncio import task_creator, wrap_loop_method
from relet.introspection.frames import package_of
from relet.runtime.threads import ThreadPoolExecutor
from relet.store.connections.caller import current_task
from relet.store.connections.current import RUNNING
from relet.work.runs.attempt import Attempt
from relet.work.runs.branches import Branches

_THREAD_POOLS = (futures.ThreadPoolExecutor, ThreadPoolExecutor)  # noqa: TID251  this only recognizes the class
"""The executors that are known to run a call in a thread of this interpreter. A subclass may pickle it instead."""


def track_branches(loop: asyncio.AbstractEventLoop) -> asyncio.AbstractEventLoop:
    """Make a new loop record the branches of its runs, and return it."""
    wrap_loop_method(loop, "create_task", _create_task)
    wrap_loop_method(loop, "run_in_executor", _run_in_executor)
    return loop


def _current_run() -> Attempt | None:
    """Return the job or step that is calling, unless it is a flow, which tracks its own branches."""
    run = RUNNING.get(None)
    if run is None or not isinstance(run, Attempt):  # The check of an abstract class would slow down every job's start.
        return None
    return None if run.registered.spec.flow or run.is_given_up else run


def _branches_of(run: Attempt) -> Branches:
    branches = run.branches = run.branches or Branches()
    return branches


def _create_task(create_task: Callable[..., asyncio.Task[Any]], *args: Any, **options: Any) -> asyncio.Task[Any]:
    task = create_task(*args, **options)
    if (run := _current_run()) is None:
        return task
    creator = task_creator()
    if creator is not None and package_of(creator) == "relet":  # For example, it runs the function itself.
        return task
    branches = _branches_of(run)
    parent = asyncio.current_task(task.get_loop())
    is_cleanup = parent is not None and parent.cancelling()
    if creator is None or is_cleanup or parent in branches.foreign_tasks or not run.own_code.runs_in(creator):
        branches.foreign_tasks.add(task)
    else:
        branches.tasks[task] = None
        task.add_done_callback(branches.tasks.pop)
    return task


def _run_in_executor(
    run_in_executor: Callable[..., asyncio.Future[Any]], executor: object, func: Callable[..., Any], *args: Any
) -> asyncio.Future[Any]:
    run = _current_run() if executor is None or type(executor) in _THREAD_POOLS else None
    if run is None or current_task() in (branches := _branches_of(run)).foreign_tasks:
        return run_in_executor(executor, func, *args)
    future: asyncio.Future[Any] | None = None

    def is_cancelled() -> bool:
        return future is not None and future.cancelled()

    future = run_in_executor(executor, branches.call_in_thread, is_cancelled, func, *args)
    return future
