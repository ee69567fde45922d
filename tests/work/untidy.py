"""Tasks that leave state behind in their process, and one task that inspects that state."""

import asyncio
import locale
import multiprocessing
import os
import resource
import signal
import socket
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path
from typing import Any

from relet import Context, Retry, current
from tests.work.tasks import app, write

ONCE = Retry(1)


def _ignore(*_: object) -> None:
    """Ignore the signal."""


def _replace_output() -> None:
    sys.stdout = Path(os.devnull).open("w")  # noqa: SIM115  left open, as people do


def _close_output() -> None:
    sys.stdout.close()


def _go_to_a_folder_that_is_removed() -> None:
    folder = tempfile.mkdtemp()
    os.chdir(folder)
    Path(folder).rmdir()


def _keep_a_thread() -> None:
    threading.Thread(target=time.sleep, args=(5,)).start()


def _lower_a_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, hard))


def _set_an_alarm() -> None:
    signal.alarm(1)


def _close_the_loop() -> None:
    asyncio.get_event_loop().close()


HABITS: dict[str, Callable[[], Any]] = {
    "alarm": _set_an_alarm,
    "timer": lambda: signal.setitimer(signal.ITIMER_PROF, 0.01),
    "handler": lambda: signal.signal(signal.SIGUSR1, _ignore),
    "sigterm": lambda: signal.signal(signal.SIGTERM, signal.SIG_IGN),
    "blocked signal": lambda: signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM}),
    "folder": lambda: os.chdir("/"),
    "removed folder": _go_to_a_folder_that_is_removed,
    "environment": lambda: os.environ.update(HOME="/nowhere", UNTIDY="yes", TZ="Asia/Tokyo"),
    "removed variable": lambda: os.environ.pop("PATH"),
    "umask": lambda: os.umask(0o777),
    "output": _replace_output,
    "closed output": _close_output,
    "output elsewhere": lambda: os.dup2(os.open(os.devnull, os.O_WRONLY), 1),
    "timeout of sockets": lambda: socket.setdefaulttimeout(0.001),
    "locale": lambda: locale.setlocale(locale.LC_ALL, "C"),
    "thread": _keep_a_thread,
    "limit": _lower_a_limit,
    "nice": lambda: os.nice(5),
    "loop": _close_the_loop,
}


@app.task(retry=ONCE, executor="process")
def leave(habit: str) -> int:
    HABITS[habit]()
    return os.getpid()


@app.task(retry=ONCE, executor="process")
def look() -> dict[str, str]:
    """Return the process state that a job sees."""
    mask = os.umask(0o022)
    os.umask(mask)
    stdout = os.fstat(1)
    return {
        "signals": str([_name_of(signal.getsignal(n)) for n in (signal.SIGUSR1, signal.SIGALRM)]),
        "sigterm": getattr(signal.getsignal(signal.SIGTERM), "__name__", "none"),
        "blocked": str(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
        "timers": str([signal.getitimer(n) for n in (signal.ITIMER_REAL, signal.ITIMER_PROF)]),
        "folder": str(Path.cwd()),
        "environment": str(sorted(os.environ.items())),
        "zone": str(time.tzname),
        "umask": oct(mask),
        "stdout": f"{sys.stdout is sys.__stdout__} {sys.stdout.closed} {stdout.st_dev}:{stdout.st_ino}",
        "socket": str(socket.getdefaulttimeout()),
        "locale": locale.setlocale(locale.LC_ALL),
        "threads": str(sorted(thread.name for thread in threading.enumerate())),
        "limit": str(resource.getrlimit(resource.RLIMIT_NOFILE)),
        "nice": str(os.nice(0)),
        "loop": str(asyncio.get_event_loop().is_closed()),
    }


@app.task(retry=ONCE, executor="process")
def total(method: str, numbers: list[int]) -> list[int]:
    """Sum the absolute values twice, in a `multiprocessing` pool and in a `ProcessPoolExecutor`."""
    context = multiprocessing.get_context(method)
    with context.Pool(2) as pool, ProcessPoolExecutor(2, mp_context=context) as executor:
        return [os.getpid(), sum(pool.map(abs, numbers)) + sum(executor.map(abs, numbers))]


def _fork(path: str, how: str) -> int:
    """Fork, so that both processes leave this function. The parent returns the exit status of the child."""
    child = os.fork()
    if child:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    write(path, "copied")
    current().progress(50, "from a copy")
    if how == "exit":
        sys.exit(7)
    if how == "raise":
        raise ValueError("in the copy")
    return 99


@app.task(retry=ONCE, executor="process")
def fork_apart(path: str, how: str) -> int:
    return _fork(path, how)


@app.task(retry=ONCE, executor="process")
async def fork_apart_async(path: str, how: str) -> int:
    return _fork(path, how)


@app.task(retry=ONCE)
def fork_plainly(path: str, how: str) -> int:
    return _fork(path, how)


@app.task(retry=ONCE)
async def fork_async(path: str, how: str) -> int:
    return _fork(path, how)


@app.task(retry=ONCE, executor="process", timeout="1s")
def share(path: str) -> None:
    """Create shared memory, and keep it until the process is killed."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    write(path, SharedMemory(create=True, size=4096).name)
    time.sleep(300)


class Client:
    """A client that does its I/O in a background task, as network libraries do."""

    def __init__(self) -> None:
        self.questions: asyncio.Queue[tuple[int, asyncio.Future[int]]] = asyncio.Queue()
        self.talking = asyncio.create_task(self._talk())

    async def _talk(self) -> None:
        while True:
            number, answer = await self.questions.get()
            answer.set_result(number * 2)

    async def ask(self, number: int) -> int:
        answer = asyncio.get_running_loop().create_future()
        await self.questions.put((number, answer))
        return await asyncio.wait_for(answer, 3)


kept: list[Client] = []


@app.task(retry=ONCE, executor="process")
async def ask(number: int) -> list[int]:
    if not kept:
        kept.append(Client())
    return [os.getpid(), await kept[0].ask(number)]


@app.task(retry=ONCE, executor="process")
async def leave_a_task(path: str) -> int:
    """Leave a background task running, and schedule callbacks that try to stop the loop and exit the process."""

    async def go_on() -> None:
        try:
            while True:
                write(path, "tick")
                await asyncio.sleep(0.05)
        finally:
            write(path, "ended")

    loop = asyncio.get_running_loop()
    kept_tasks.append(asyncio.create_task(go_on()))
    loop.call_later(0.1, loop.stop)
    loop.call_later(0.2, sys.exit, 3)
    return os.getpid()


kept_tasks: list[asyncio.Task[None]] = []


@app.task(retry=ONCE, executor="process")
async def rest(seconds: float) -> int:
    await asyncio.sleep(seconds)
    return os.getpid()


@app.task
def breed_copies(ctx: Context, path: str) -> str:
    """Start a process pool inside the worker process. A later run of the job returns without starting a pool."""
    if ctx.epoch > 1:
        return "taken over"
    with multiprocessing.get_context("fork").Pool(2) as pool:
        write(path, " ".join(str(child.pid) for child in multiprocessing.active_children()))
        pool.map(time.sleep, [300, 300])
    return "first run"


@app.task
def go_elsewhere() -> None:
    os.chdir("/")


@app.task(retry=ONCE, executor="process")
def write_from_elsewhere(ctx: Context) -> str:
    os.chdir("/")
    go_elsewhere.enqueue()
    with ctx.transaction() as connection:
        connection.execute("select 1")
    return "done"


@app.task(retry=ONCE)
def write_here(ctx: Context) -> str:
    with ctx.transaction() as connection:
        connection.execute("select 1")
    return "done"


def _drop_a_transaction(file: str) -> None:
    db = sqlite3.connect(file)
    db.execute("begin immediate")
    raise OSError("no route")


@app.task(retry=ONCE)
def drop(file: str) -> None:
    _drop_a_transaction(file)


@app.task(retry=ONCE)
async def drop_async(file: str) -> None:
    _drop_a_transaction(file)


@app.task(retry=ONCE, executor="process")
def drop_apart(file: str) -> None:
    _drop_a_transaction(file)


def _name_of(handler: object) -> str:
    """Name a signal handler without its address, which differs between two child processes."""
    return getattr(handler, "__qualname__", str(handler))
