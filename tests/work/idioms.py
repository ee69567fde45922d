"""Everyday Python, and tasks that run it in each executor. As a script, this prints the outcomes of direct calls."""

import asyncio
import atexit
import decimal
import functools
import json
import multiprocessing
import os
import random
import signal
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import ContextVar
from pathlib import Path
from typing import Any, NamedTuple

from relet import App
from tests.work.signal_tasks import FORK, sigusr1_in_program, status_of_terminated_fork


class Fails(NamedTuple):
    """The job fails with an error that contains these words."""

    words: str


class Limit(NamedTuple):
    """The job returns another result than a direct call, as this sentence of the guide on tasks says."""

    result: object
    sentence: str


class Idiom(NamedTuple):
    fn: Callable[[], object]
    direct: object
    """The result of a direct call, or `Fails`."""
    differences: dict[str, Fails | Limit]
    """The executors in which the outcome is another, by the name of their task."""
    calls: int
    """How often it is called in a row. The last outcome counts."""


IDIOMS: dict[str, Idiom] = {}


def idiom(direct: object, *, calls: int = 1, **differences: Fails | Limit) -> Callable[[Callable[[], object]], None]:
    return lambda fn: IDIOMS.update({fn.__name__: Idiom(fn, direct, differences, calls)})


def in_all(difference: Fails | Limit) -> dict[str, Any]:
    return dict.fromkeys(("thread", "loop", "process"), difference)


# ── Processes ──

idiom(-signal.SIGTERM)(status_of_terminated_fork)
idiom("trapped")(sigusr1_in_program)


@idiom([1, 2])
def pool_that_is_left_with_unfinished_work():
    with FORK.Pool(2) as pool:
        pool.apply_async(time.sleep, [300])
        return pool.map(abs, [-1, -2])


@idiom(1)
def spawned_pool():
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.apply(abs, [-1])


@idiom([1, 2])
def process_pool_executor():
    with ProcessPoolExecutor(2, FORK) as pool:
        return list(pool.map(abs, [-1, -2]))


@idiom(3)
def fork_and_wait():
    if (pid := os.fork()) == 0:
        os._exit(3)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@idiom(2)
def random_numbers_in_forks():
    numbers = FORK.SimpleQueue()
    for _ in range(2):
        process = FORK.Process(target=lambda: numbers.put(random.random()))
        process.start()
        process.join()
    return len({numbers.get(), numbers.get()})


@idiom([3, "out\n"])
def exit_status_and_output_of_a_program():
    done = subprocess.run(["sh", "-c", "echo out; exit 3"], capture_output=True, text=True, check=False)
    return [done.returncode, done.stdout]


@idiom(["y\n", ""])
def pipeline_that_ends_by_sigpipe():
    done = subprocess.run(["sh", "-c", "yes | head -n 1"], capture_output=True, text=True, check=True)
    return [done.stdout, done.stderr]


@idiom(-signal.SIGTERM)
def terminated_program():
    with subprocess.Popen(["sleep", "300"]) as program:
        program.terminate()
    return program.returncode


# ── Threads, event loops and signals ──


@idiom([1, 2])
def thread_pool_executor():
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(abs, [-1, -2]))


@idiom(1, loop=Fails("asyncio.run() cannot be called from a running event loop"))
def asyncio_run():
    return asyncio.run(asyncio.sleep(0, 1))


if sys.version_info < (3, 14):  # Later versions create no loop for a script either.

    @idiom(1, thread=Fails("There is no current event loop in thread"), loop=Fails("event loop is already running"))
    def get_event_loop():
        return asyncio.get_event_loop().run_until_complete(asyncio.sleep(0, 1))


NOT_IN_MAIN_THREAD = Fails("signal only works in main thread")


@idiom("timed out", thread=NOT_IN_MAIN_THREAD, loop=NOT_IN_MAIN_THREAD)
def timeout_by_alarm():
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        time.sleep(300)
    except KeyboardInterrupt:
        return "timed out"


# ── Errors and results ──


@idiom(Fails("SystemExit: 3"))
def sys_exit():
    sys.exit(3)


def depth(left: float) -> int:
    return 1 + depth(left - 1) if left else 0


@idiom(900)
def deep_recursion():
    return depth(900)


@idiom(Fails("RecursionError"))
def endless_recursion():
    return depth(float("inf"))


@idiom(["old"])
def caught_warning():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        warnings.warn("old", stacklevel=1)
    return [str(warning.message) for warning in caught if warning.category is UserWarning]


@idiom([1, 2], **in_all(Fails("generator")))
def returned_generator():
    return (number for number in (1, 2))


@idiom(["text", False])
def temporary_directory_with_an_exit_handler():
    folder = tempfile.TemporaryDirectory()
    atexit.register(folder.cleanup)
    with folder:
        file = Path(folder.name, "file")
        file.write_text("text")
        text = file.read_text()
    return [text, file.exists()]


# ── State from the import ──

NO_VARIABLES = "A job inherits no context variables"
language = ContextVar("language", default="unset")
per_thread = threading.local()
connection: sqlite3.Connection


def set_up() -> None:
    """Do what an application does at its import. The test's own process, which also imports this module, must not."""
    global connection  # noqa: PLW0603  that is the idiom
    connection = sqlite3.connect(":memory:")
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    language.set("from the import")
    per_thread.value = "from the import"


if os.environ.get("SET_UP_IDIOMS"):
    set_up()


@idiom("2.67")
def rounding_set_at_import():
    return str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))


@idiom("from the import", **in_all(Limit("unset", NO_VARIABLES)))
def context_variable_set_at_import():
    return language.get()


OTHER_THREAD = Limit("unset", "does not see what an import has put into a `threading.local`")


@idiom("from the import", thread=OTHER_THREAD, loop=OTHER_THREAD)
def thread_local_set_at_import():
    return getattr(per_thread, "value", "unset")


WRONG_THREAD = Fails("SQLite objects created in a thread can only be used in that same thread")


@idiom(1, thread=WRONG_THREAD, loop=WRONG_THREAD)
def sqlite_connection_opened_at_import():
    return connection.execute("select 1").fetchone()[0]


# ── State from the previous call ──


@functools.cache
def load_model() -> None: ...


@idiom(True, calls=2)
def cached_function():
    was_loaded = load_model.cache_info().currsize == 1
    load_model()
    return was_loaded


user = ContextVar("user", default="unset")


@idiom("Ada", calls=2, **in_all(Limit("unset", NO_VARIABLES)))
def context_variable_left_set():
    before = user.get()
    user.set("Ada")
    return before


@idiom("Ada", calls=2, process=Limit("unset", "Relet restores its working directory, environment and signal handlers"))
def environment_variable_left_set():
    name = f"USER_OF_{os.getpid()}"  # A child process must not inherit it from the worker's earlier jobs.
    before = os.environ.get(name, "unset")
    os.environ[name] = "Ada"
    return before


# ── Running them ──

app = App()


@app.task(name="thread", max_attempts=1)
def in_thread(name: str) -> Any:
    return IDIOMS[name].fn()


@app.task(name="loop", max_attempts=1)
async def on_loop(name: str) -> Any:
    return IDIOMS[name].fn()


@app.task(name="process", max_attempts=1, executor="process")
def in_process(name: str) -> Any:
    return IDIOMS[name].fn()


def call_directly(each: Idiom) -> dict[str, object]:
    try:
        return {"result": [each.fn() for _ in range(each.calls)][-1]}
    except BaseException as error:  # SystemExit is one of the idioms
        return {"error": f"{type(error).__name__}: {error}"}


if __name__ == "__main__":
    # In a script, asyncio.run() leaves no loop for a later get_event_loop(), so it goes last.
    names = sorted(IDIOMS, key=lambda name: name == "asyncio_run")
    Path("direct.json").write_text(json.dumps({name: call_directly(IDIOMS[name]) for name in names}, default=list))
