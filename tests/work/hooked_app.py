"""An app with hooks, for tests with child processes. The child processes import this module."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from relet import App, Context, current

app = App(os.environ.get("RELET_TEST_URL", "sqlite:///:memory:?name=hooked"))
LEDGER = "RELET_TEST_LEDGER"
home: list[asyncio.AbstractEventLoop] = []


def write(text: str) -> None:
    """Append a line to the ledger file, prefixed with the process id."""
    with Path(os.environ[LEDGER]).open("a") as file:
        file.write(f"{os.getpid()} {text}\n")


@app.around_worker
def files() -> Iterator[None]:
    write("opens")
    yield
    write("closes")


@app.around_worker
async def pool() -> AsyncIterator[None]:
    home.append(asyncio.get_running_loop())
    yield
    await asyncio.sleep(0)
    write("closes its pool")


@app.around_run
def around(ctx: Context) -> Iterator[None]:
    write(f"begins {ctx.task.rpartition('.')[2]}")
    yield
    write("ends")


@app.task(executor="process")
def plain() -> int:
    write(f"attempt {current().attempt}")
    return os.getpid()


@app.task(executor="process")
async def on_loop() -> int:
    assert asyncio.get_running_loop() is home[0]
    return os.getpid()
