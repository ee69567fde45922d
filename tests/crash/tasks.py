"""Tasks that record their progress as marks in a file.

A mark is one line, `word job epoch pid`, appended by a single system call. A task that kills its own process writes its
mark first. Workers and child processes import this module, so it does not import other test code.
"""

import asyncio
import ctypes
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from relet import App, Cancel, Context, Retry, Snooze, current
from relet.errors import Halted

app = App()
SOON = Retry(3, backoff="fixed", first=0.05)
LATER = Retry(3, backoff="fixed", first=600)
ONCE = Retry(1)


def mark(path: str, word: str) -> None:
    """Append one mark to the file at `path`."""
    try:
        ctx = current()
        line = f"{word} {ctx.job_id} {ctx.epoch} {os.getpid()}\n"
    except Exception:
        line = f"{word} - 0 {os.getpid()}\n"
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
    os.write(file, line.encode())
    os.close(file)


def _may_finish(path: str) -> bool:
    return Path(f"{path}.go").exists()


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@app.task
async def add(a: int, b: int) -> int:
    return a + b


@app.task
def work(path: str, seconds: float = 0.0) -> str:
    mark(path, "began")
    time.sleep(seconds)
    mark(path, "ended")
    return "done"


@app.task
async def aim(ctx: Context, path: str, where: str) -> str:
    """Kill the process during the first run, either before or after the side effect."""
    mark(path, "began")
    if where == "before" and ctx.epoch == 1:
        die()
    mark(path, f"effect:{ctx.idempotency_key}")
    if where == "behind" and ctx.epoch == 1:
        die()
    return "done"


@app.task(retry=LATER)
async def fail(path: str) -> None:
    mark(path, "began")
    raise ValueError("as planned")


@app.task(retry=SOON)
async def fail_soon(ctx: Context, path: str) -> int:
    mark(path, "began")
    if ctx.attempt < 2:
        raise ValueError("as planned")
    return ctx.attempt


@app.task(retry=ONCE)
async def fail_for_good(path: str) -> None:
    mark(path, "began")
    raise ValueError("as planned")


@app.task
async def snooze(ctx: Context, path: str) -> str:
    mark(path, "began")
    if ctx.epoch == 1:
        raise Snooze(600)
    return "done"


@app.task
async def give_up(path: str) -> None:
    mark(path, "began")
    raise Cancel("as planned")


@app.task
def pay(ctx: Context, path: str) -> str:
    """Write to the store's database in the transaction that also settles the job."""
    mark(path, "began")
    ctx.log("about to pay")
    with ctx.transaction() as conn:
        conn.execute(f"insert into effect values ('{ctx.job_id}', {ctx.epoch})")
        ctx.log("paid")
        ctx.usage(cents=5)
    return "paid"


@app.task(executor="process")
def pay_apart(ctx: Context, path: str) -> str:
    """Do the same as `pay`, in a child process."""
    with ctx.transaction() as conn:
        conn.execute(f"insert into effect values ('{ctx.job_id}', {ctx.epoch})")
        ctx.log("paid")
        ctx.usage(cents=5)
    return "paid"


@app.task(retry=Retry(on=()))
def pay_badly(ctx: Context, path: str, how: str) -> str:
    """Make one of the task's own SQL statements fail during the first run, in the way that `how` selects."""
    mark(path, "began")
    with ctx.transaction() as conn:
        ways = {
            "inside": LOSE_IT,
            "wrapped": LOSE_IT,
            "idle": LOSE_IT_IDLE,
            "refused": "insert into nowhere values (1)",
        }
        conn.execute(f"insert into effect values ('{ctx.job_id}', {ctx.epoch})")
        if ctx.epoch == 1 and how in ways:
            _do(conn, ways[how], how)
    if ctx.epoch == 1 and how == "behind":
        conn.execute(LOSE_IT)
    if ctx.epoch == 1 and how == "swallowed":
        with suppress(Exception):
            conn.execute("insert into nowhere values (1)")
    if ctx.epoch == 1 and how == "deferred":
        conn.execute("insert into child values (1)")
    return "paid"


LOSE_IT = "select pg_terminate_backend(pg_backend_pid())"
LOSE_IT_IDLE = "set idle_in_transaction_session_timeout = '20ms'"


def _do(conn: Any, sql: str, how: str) -> None:
    try:
        conn.execute(sql)
        if how == "idle":
            time.sleep(0.2)
            conn.execute("select 1")
    except Exception as error:
        if how == "wrapped":
            raise RuntimeError("could not pay") from error
        raise


@app.task
def pay_when_told(ctx: Context, path: str) -> str:
    """Wait until the file `<path>.go` exists, then write in a transaction."""
    mark(path, "began")
    while not _may_finish(path):
        time.sleep(0.01)
    try:
        with ctx.transaction() as conn:
            conn.execute(f"insert into effect values ('{ctx.job_id}', {ctx.epoch})")
    except Exception:
        mark(path, "refused")
        raise
    return "paid"


@app.task
async def rest(path: str, seconds: float) -> str:
    mark(path, "began")
    await asyncio.sleep(seconds)
    mark(path, "ended")
    return "rested"


@app.task
async def fetch(path: str, size: int) -> str:
    """Wait until the file `<path>.go` exists, then return a result of `size` characters."""
    mark(path, "began")
    while not _may_finish(path):  # noqa: ASYNC110  the signal is a file
        await asyncio.sleep(0.01)
    mark(path, "ended")
    return "x" * size


@app.task
def leave_by_exit(path: str) -> None:
    mark(path, "began")
    os._exit(0)


@app.task
def spin(path: str) -> None:
    """Loop forever without checking for cancellation."""
    mark(path, "began")
    while True:
        pass


@app.task
def compute(path: str, seconds: float) -> str:
    mark(path, "began")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sum(range(1000))
    return "computed"


@app.task
async def swallow(path: str) -> str:
    """Ignore cancellation and run until the file `<path>.go` exists."""
    mark(path, "began")
    while not _may_finish(path):
        try:
            await asyncio.sleep(0.05)
        except BaseException:
            mark(path, "swallowed")
    mark(path, "ended")
    return "late"


@app.task(executor="process", retry=ONCE)
def sit_on_the_lock(path: str) -> None:
    """Block in C code while holding the GIL, so that signal handlers cannot run."""
    mark(path, "began")
    ctypes.PyDLL(None).sleep(60)


@app.task
def hold_the_lock(path: str, milliseconds: int) -> str:
    """On the first run only, block a worker thread in C code while holding the GIL."""
    mark(path, "began")
    if current().epoch == 1:
        ctypes.PyDLL(None).usleep(milliseconds * 1000)
    mark(path, "ended")
    return "done"


@app.task
def always_hold_gil(path: str, seconds: int) -> int:
    mark(path, "began")
    ctypes.PyDLL(None).sleep(seconds)
    current().lease.check()
    return os.getpid()


def _lock_the_file(path: str, file: str, seconds: float) -> None:
    """Keep SQLite's write lock in back-to-back transactions, and check the lease in them and after them."""
    mark(path, "began")
    with closing(sqlite3.connect(file, timeout=60)) as db:
        for duration in (seconds, 1, 1):
            db.execute("begin immediate")
            mark(path, "locked")
            time.sleep(duration)
            current().lease.check()
            db.commit()
    time.sleep(1)
    current().lease.check()


@app.task
def lock_in_thread(path: str, file: str, seconds: float) -> None:
    _lock_the_file(path, file, seconds)


@app.task(executor="process")
def lock_in_child(path: str, file: str, seconds: float) -> None:
    _lock_the_file(path, file, seconds)


def _hang_with_lock(path: str) -> None:
    with current().transaction():
        mark(path, "locked")
    while not Path(path).with_suffix(".go").exists():
        time.sleep(0.02)


@app.task
def hang_with_lock_in_thread(path: str) -> None:
    _hang_with_lock(path)


@app.task(executor="process")
def hang_with_lock_in_child(path: str) -> None:
    _hang_with_lock(path)


@app.task
def lock_with_gil(path: str, seconds: int) -> None:
    with current().transaction():
        mark(path, "locked")
        ctypes.PyDLL(None).sleep(seconds)


@app.task
def fork_here(path: str, times: int) -> str:
    """Fork repeatedly from a thread of the worker process."""
    for _ in range(times):
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
    mark(path, "ended")
    return "done"


_BREED = """
import os, sys, time
for _ in range(3):
    if os.fork() == 0:
        os.setsid()
        with open(sys.argv[1], "a") as file:
            file.write(f"bred - 0 {os.getpid()}\\n")
        for _ in range(3):
            if os.fork() == 0:
                with open(sys.argv[1], "a") as file:
                    file.write(f"bred - 0 {os.getpid()}\\n")
                break
        time.sleep(60)
time.sleep(60)
"""


@app.task(executor="process", timeout="1h", retry=ONCE)
def multiply(path: str) -> None:
    """Start 13 descendant processes, most of them in new process sessions."""
    mark(path, "began")
    subprocess.Popen([sys.executable, "-c", _BREED, path])
    time.sleep(60)


@app.task(executor="process")
def vandalise(path: str) -> str:
    """Damage the global state of the process: working directory, output, signal mask and clocks."""
    mark(path, "began")
    os.chdir("/")
    os.close(1)
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    time.monotonic = lambda: 0.0
    time.time = lambda: 0.0
    sys.stderr = None  # type: ignore[assignment]
    threading.excepthook = None  # type: ignore[assignment]
    return "done"


@app.task(executor="process", timeout=1.0, retry=ONCE)
def sleep_apart(path: str) -> None:
    mark(path, "began")
    time.sleep(60)


@app.task(executor="process")
def add_apart(a: int, b: int) -> int:
    return a + b


@app.task
async def touch(file: str) -> None:
    Path(file).touch()  # noqa: ASYNC240  a test checks for this file


@app.task
async def echo(value: object) -> object:
    return value


# ── slow in their first run, with and without at_most_once ──
def wait_for_the_bank(path: str) -> None:
    mark(path, "began")
    try:
        while current().epoch == 1 and not _may_finish(path):
            time.sleep(0.02)
    except Halted:
        mark(path, "halted")
        raise
    mark(path, "finished")


async def await_the_bank(path: str) -> None:
    mark(path, "began")
    while current().epoch == 1 and not _may_finish(path):  # noqa: ASYNC110  the signal is a file
        await asyncio.sleep(0.02)
    mark(path, "finished")


@app.task(retry=SOON)
def slow_thread(path: str) -> None:
    wait_for_the_bank(path)


@app.task(retry=SOON)
async def slow_async(path: str) -> None:
    await await_the_bank(path)


@app.task(retry=SOON, executor="process")
def slow_process(path: str) -> None:
    wait_for_the_bank(path)


@app.task(retry=SOON, at_most_once=True)
def slow_thread_once(path: str) -> None:
    wait_for_the_bank(path)


@app.task(retry=SOON, at_most_once=True)
async def slow_async_once(path: str) -> None:
    await await_the_bank(path)


@app.task(retry=SOON, executor="process", at_most_once=True)
def slow_process_once(path: str) -> None:
    wait_for_the_bank(path)


@app.task(retry=ONCE, executor="process")
def slow_process_that_ignores_its_stop(path: str) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    wait_for_the_bank(path)
