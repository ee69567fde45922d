"""The tasks of a small project, which the tests run on Windows. RELET_URL names the store."""

import asyncio
import time
from pathlib import Path

from relet import App, Context, Flow

app = App()


@app.task
def double(n: int) -> int:
    return 2 * n


@app.task
async def greet(name: str) -> str:
    await asyncio.sleep(0)
    return f"Grüße, {name} ☃"


@app.task
def quadruple(flow: Flow, n: int) -> int:
    return 2 * flow.step(double.call(n))


@app.task
def wait_for_file(ctx: Context, name: str) -> str:
    """Add a line to the file NAME.runs, and return when the file NAME exists."""
    with Path(f"{name}.runs").open("a") as runs:
        runs.write("run\n")
    while not Path(name).exists():
        time.sleep(0.02)
    return "done"


@app.routine(cron="0 3 * * *", tz="Europe/Oslo")
def nightly() -> None:
    """Need the time zone database, which Windows does not have."""
