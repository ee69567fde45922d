"""Record the asyncio tasks and threads that async runs start on an event loop (see `runs/branches.py`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent import futures
from functools import partial
from typing import Any

from relet.introspection.asyncio import task_creator, wrap_loop_method
from relet.introspection.frames import package_of
from relet.runtime.threads import ThreadPoolExecutor
from relet.store.connections.caller import loop_runs_here
from relet.store.connections.current import RUNNING
from relet.work.runs.attempt import Attempt
from relet.work.runs.branches import Branches

_THREAD_POOLS = (futures.ThreadPoolExecutor, ThreadPoolExecutor)  # noqa: TID251  this only recognizes the class
"""The executors that are known to run a call in a thread of this interpreter. A subclass may pickle it instead."""
_PASS_ON_CANCELLATION = frozenset({"gather", "wait_for", "TaskGroup.create_task"})
"""The functions of asyncio whose tasks are cancelled together with the task that waits for them."""


def track_branches(loop: asyncio.AbstractEventLoop) -> asyncio.AbstractEventLoop:
    """Make a loop record the branches of its runs, and return it. This may be repeated."""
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
    creator, through = task_creator()
    is_tied = not through.isdisjoint(_PASS_ON_CANCELLATION)
    if creator is None or (package_of(creator) == "relet" and not is_tied):  # For example, it runs the function itself.
        return task
    branches = _branches_of(run)
    parent = asyncio.current_task(task.get_loop())
    if not is_tied or parent in branches.independent:
        branches.independent.add(task)
    if parent is None or "shield" in through or not run.own_code.runs_in(creator):
        return task
    if parent not in branches.independent:
        branches.started[task] = None
        task.add_done_callback(branches.started.pop)
    if "gather" in through and not parent.cancelling():  # Cleanup may finish.
        branches.gathered[task] = parent
        task.add_done_callback(branches.gathered.pop)
    return task


def _run_in_executor(
    run_in_executor: Callable[..., asyncio.Future[Any]], executor: object, func: Callable[..., Any], *args: Any
) -> asyncio.Future[Any]:
    run = _current_run() if executor is None or type(executor) in _THREAD_POOLS else None
    if run is None or not loop_runs_here():
        return run_in_executor(executor, func, *args)
    return _branches_of(run).call_in_thread(partial(run_in_executor, executor), partial(func, *args))
