"""The demo's task. It takes long enough for a kill to meet it."""

from __future__ import annotations

import asyncio

from relet.app import App

app = App()


@app.task(name="demo.work")
async def work() -> None:
    await asyncio.sleep(2)
