"""The side of DBOS in the benchmark of streamed text. Its client is woken by notifications, which is its quickest way."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from dbos import DBOS, DBOSClient
from stream_probe import tokens


@DBOS.step()
async def ask_model(phase: float, rate: float, join_s: float) -> None:
    async for text in tokens(phase, rate, join_s):
        await DBOS.write_stream_async("text", text)


@DBOS.workflow(name="answer")
async def answer(phase: float, rate: float, join_s: float) -> None:
    await ask_model(phase, rate, join_s)


class Client:
    def __init__(self, url: str) -> None:
        self.client = DBOSClient(system_database_url=url, use_listen_notify=True)

    async def enqueue(self, *args: float) -> Any:
        return await self.client.enqueue_async({"queue_name": "bench", "workflow_name": "answer"}, *args)

    def follow(self, handle: Any) -> AsyncIterator[str]:
        return self.client.read_stream_async(handle.workflow_id, "text")

    async def status(self, handle: Any) -> None:
        await handle.get_status()


async def start_worker(url: str) -> None:
    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "WARNING"})
    DBOS.launch()
    await asyncio.to_thread(DBOS.register_queue, "bench")
