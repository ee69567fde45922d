"""Fail a run that calls one of Relet's async methods, or an async task, without `await`. That call does nothing."""

from __future__ import annotations

import inspect
from functools import cache
from pathlib import Path
from types import CodeType
from typing import Any, cast

import relet
from relet.introspection.coroutines import watch_dropped_coroutines
from relet.job.outcome import LostWork
from relet.store.connections.current import RUNNING

_PACKAGE = Path(relet.__file__).parent


@cache
def watch_for_missing_awaits() -> None:
    watch_dropped_coroutines(_note_dropped_call)


def _note_dropped_call(code: CodeType) -> None:
    run = cast("Any", RUNNING.get(None))
    if getattr(run, "dropped_call", None) == "" and (_is_relets(code) or _is_task(code, run.task.app.tasks.copy())):
        run.dropped_call = code.co_name


def _is_relets(code: CodeType) -> bool:
    return Path(code.co_filename).is_relative_to(_PACKAGE)


def _is_task(code: CodeType, tasks: dict[str, Any]) -> bool:
    functions = (fn for task in tasks.values() for fn in (task.fn, inspect.unwrap(task.fn)))
    return any(getattr(fn, "__code__", None) is code for fn in functions)


def missing_await_error(call: str) -> LostWork:
    return LostWork(
        f"the task has called {call}(…) without await, so that call did nothing. The job is not retried, because the rest "
        f"of its work is done. Write `await {call}(…)`. In a plain function, enqueue the task, or use the blocking method."
    )
