"""Tasks that start processes, for workers that a test sends signals to."""

import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from relet import App, Retry
from tests.support.waiting import until

app = App()
FORK = multiprocessing.get_context("fork")


def status_of_terminated_fork() -> int | None:
    process = FORK.Process(target=time.sleep, args=(30,))
    process.start()
    process.terminate()
    process.join()
    return process.exitcode


def sigusr1_in_program() -> str:
    """Return "trapped" if a shell can trap the signal, as xvfb-run must. It cannot if the signal was ignored."""
    script = "trap 'echo trapped' USR1; kill -USR1 $$; true"
    return subprocess.check_output(["sh", "-c", script], text=True).strip()


def signals() -> list[object]:
    return [status_of_terminated_fork(), sigusr1_in_program()]


@app.task
def in_thread() -> list[object]:
    return signals()


@app.task
async def on_loop() -> list[object]:
    return signals()


@app.task(executor="process")
def in_child() -> list[object]:
    return signals()


@app.task(executor="process", cpu="60s")
def in_forked_child() -> list[object]:
    return signals()


@app.task
def in_own_thread() -> list[object]:
    """Fork outside the job's context, as a pool does when it replaces a process."""
    with ThreadPoolExecutor() as threads:
        return threads.submit(signals).result()


def status_of_fork(target: Callable[[], object]) -> int | None:
    process = FORK.Process(target=target)
    process.start()
    process.join()
    return process.exitcode


def raise_sigterm() -> None:
    signal.raise_signal(signal.SIGTERM)


@app.task
def with_handler_in_fork() -> int | None:
    def handle_and_fork_again() -> None:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
        sys.exit(status_of_fork(raise_sigterm))

    return status_of_fork(handle_and_fork_again)


def hold(name: str) -> None:
    Path(name).touch()
    until(Path("go").exists, 300)


@app.task(executor="process", max_attempts=1)
def hold_in_child() -> None:
    hold("child")


@app.task(executor="process", cpu="60s", max_attempts=1)
def hold_in_forked_child() -> None:
    hold("forked child")


@app.task(retry=Retry(on=()))
def hold_in_pool() -> None:
    with FORK.Pool(2) as pool:
        held = pool.apply_async(hold, ["busy"])
        until(Path("busy").exists)
        pool.apply(Path("pool").touch)  # The other process is then idle, and holds the lock of the pool's queue.
        held.get()


@app.task(retry=Retry(on=()))
def hold_in_executor() -> None:
    with ProcessPoolExecutor(2, FORK) as pool:
        pool.submit(hold, "pool").result()
