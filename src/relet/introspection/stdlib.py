"""Use the private parts of `threading`, `signal`, `os`, `subprocess` and `multiprocessing` that child processes need."""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
from collections.abc import Iterable
from typing import Any, cast


def run_exit_handlers() -> None:
    """Wait for non-daemon threads and call the `atexit` handlers, with the functions that `multiprocessing` calls."""
    cast("Any", threading)._shutdown()
    cast("Any", atexit)._run_exitfuncs()


def forget_exit_handlers() -> None:
    """Remove the `atexit` handlers that have been registered so far."""
    cast("Any", atexit)._clear()


def executor_threads() -> set[threading.Thread]:  # noqa: TID251  any thread
    """Return the threads of every `ThreadPoolExecutor`."""
    return set(getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", ()))


def signal_handlers(numbers: Iterable[int]) -> dict[int, Any]:
    """Return the handlers that Python knows for these signals.

    `signal.getsignal` is avoided, because its enum conversion is 30 times slower.
    """
    get_handler = getattr(sys.modules.get("_signal"), "getsignal", signal.getsignal)
    return {number: handler for number in numbers if (handler := get_handler(number)) is not None}


def raw_environment() -> dict[bytes, bytes]:
    """Return a copy of the environment variables, as bytes.

    This copies the private dictionary behind `os.environb` if possible. Decoding each variable would be the slowest
    part of saving the process's state.
    """
    return dict(getattr(os.environb, "_data", os.environb))


def multiprocessing_helpers() -> set[int]:
    """Return the pids of the resource tracker and the fork server of `multiprocessing`, if they are running."""
    tracker = getattr(sys.modules.get("multiprocessing.resource_tracker"), "_resource_tracker", None)
    server = getattr(sys.modules.get("multiprocessing.forkserver"), "_forkserver", None)
    pids = getattr(tracker, "_pid", None), getattr(server, "_forkserver_pid", None)
    return {pid for pid in pids if pid is not None}


def is_pool_terminated(pool: object) -> bool:
    """Return whether a `multiprocessing.Pool` has been terminated, or its `with` block has been left."""
    return getattr(pool, "_state", "TERMINATE") == "TERMINATE"


def set_exit_code(process: Any, code: int) -> None:
    """Make a `Popen` regard its process as ended, so that it neither waits for it nor warns that it still runs."""
    process.returncode = code
