"""Tasks that block the event loop until the test lets them finish, and tasks that run beside them."""

import asyncio
import time
from pathlib import Path

from relet import App, AsyncFlow
from tests.crash.tasks import SOON, mark

app = App()


def ask_the_bank(path: str) -> None:
    mark(path, "blocks")
    while not Path(f"{path}.go").exists():
        time.sleep(0.01)


@app.task(retry=SOON)
async def hang(path: str) -> None:
    ask_the_bank(path)


@app.task(retry=SOON)
async def hang_in_wait_for(path: str) -> None:
    await asyncio.wait_for(hang.fn(path), 600)


@app.task(retry=SOON)
def hang_behind_a_decorator(path: str):
    return hang.fn(path)


@app.task(retry=SOON)
async def hang_in_a_step(flow: AsyncFlow, path: str) -> None:
    await flow.step(hang.call(path))


@app.chunk_task(size=2, wait="10m", retry=SOON)
async def hang_in_a_chunk(paths: list[str]) -> None:
    ask_the_bank(paths[0])


@app.task(retry=SOON)
async def wait(path: str) -> None:
    mark(path, "waits")
    while not Path(f"{path}.go").exists():  # noqa: ASYNC110, ASYNC240  the signal comes from another process
        await asyncio.sleep(0.01)


@app.task(at_most_once=True)
async def charge(path: str) -> None:
    mark(path, "charged")


@app.task
def mail(path: str) -> None:
    mark(path, "mailed")
