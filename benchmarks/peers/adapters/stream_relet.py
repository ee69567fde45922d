"""Relet's side of the benchmark of streamed text."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from stream_probe import tokens

from relet import App, Context, Job
from relet.store.postgres.open import migrate_postgres


async def answer(ctx: Context, phase: float, rate: float, join_s: float) -> None:
    async for text in tokens(phase, rate, join_s):
        ctx.stream(text)


class Client:
    def __init__(self, url: str) -> None:
        self.app = App(url)
        self.enqueue = self.app.task(answer).aenqueue

    async def follow(self, job: Job[None]) -> AsyncIterator[str]:
        async for event in job.astream():
            if event.kind == "text":
                yield event.text

    async def status(self, job: Job[None]) -> None:
        await job.ainfo()


async def start_worker(url: str) -> None:
    migrate_postgres(url)
    await asyncio.to_thread(Client(url).app.worker(slots=1000).start)
