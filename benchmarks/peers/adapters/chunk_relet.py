"""Relet with a task that calls a slow service once for a chunk of jobs."""

from contextlib import nullcontext

import probe
from everyday_relet import app, install, run
from unchunked_relet import call_service

__all__ = ["app", "install", "producer", "run"]


@app.chunk_task(size=100, wait="1s")
def embed(texts: list[str]) -> list[int]:
    """Handle up to 100 texts."""
    return call_service(texts)


class _Producer(probe.BlockingProducer):
    async def bulk(self, numbers: range) -> None:
        app.enqueue_many([embed.call("one text") for _ in numbers])


def producer(_url: str) -> nullcontext[probe.Producer]:
    """Return a producer that enqueues the backlog in bulk."""
    return nullcontext(_Producer())
